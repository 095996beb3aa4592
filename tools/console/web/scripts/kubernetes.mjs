// Writes src/lib/kubernetes.json, the names of the fields in Kubernetes' stored objects. Needs Go.
//
// For each message and field number, the table has `NAME TYPE [SHAPE]`. A type with a leading dot is in the same
// package. The shape is `list`, `map`, `inline`, or `keep` for a field whose zero value is shown.

import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname } from 'node:path'

const VERSION = 'v0.37.3'
const OWN_FORM = ['Time', 'MicroTime', 'Quantity', 'IntOrString', 'FieldsV1', 'RawExtension']

const download = (name) => JSON.parse(execFileSync('go', ['mod', 'download', '-json', `k8s.io/${name}@${VERSION}`])).Dir
const read = (path) => readFileSync(path, 'utf8').replace(/^\s*\/\/.*/gm, '')

const api = download('api')
// The API server stores stable versions. Other objects are shown with the numbers of their fields.
const stable = readdirSync(api, { recursive: true }).filter((path) => /\/v\d\/generated.proto$/.test(path))
const folders = [
  `${download('apimachinery')}/pkg/apis/meta/v1`,
  ...stable.sort().map((path) => dirname(`${api}/${path}`)),
]
const packages = folders.map((folder) => {
  const sources = readdirSync(folder).filter((name) => /^(types|register).*\.go$/.test(name))
  const [proto, go] = [read(`${folder}/generated.proto`), sources.map((name) => read(`${folder}/${name}`)).join('')]
  const apiVersion = [go.match(/GroupName = "(.*)"/)[1], folder.split('/').pop()].filter(Boolean).join('/')
  return {
    proto,
    go,
    path: `.${proto.match(/^package (.*);/m)[1]}`,
    name: apiVersion.replace('meta.k8s.io/v1', 'meta'),
  }
})

function typeOf(written) {
  const [, path, name] = written.match(/^(?:(.*)\.)?(\w+)$/)
  if (OWN_FORM.includes(name) || /^[a-z]/.test(name)) return name
  return `${path ? (packages.find((one) => one.path === path)?.name ?? '?') : ''}.${name}`
}

const lines = []
for (const { proto, go, name: packageName } of packages) {
  for (const [, message, body] of proto.matchAll(/^message (\w+) \{(.*?)^\}/gms)) {
    if (/(List|Options)$/.test(message) && !new RegExp(` ${message} \\w+ =`).test(proto)) continue
    const struct = go.match(new RegExp(`^type ${message} struct \\{(.*?)^\\}`, 'ms'))?.[1] ?? ''
    const fields = {}
    for (const [, rule, type, protoName, number] of body.matchAll(
      /(optional|repeated|map<\w+,) ([\w.]+)>? (\w+) = (\d+)/g,
    )) {
      const line = struct.match(new RegExp(`.*protobuf:"\\w+,${number}\\b.*`))?.[0] ?? ''
      const name = line.match(/json:"(\w*)/)?.[1]
      const single = name === '' ? 'inline' : /\*/.test(line) || !/omitempty/.test(line) ? 'keep' : ''
      const shape = { optional: single, repeated: 'list' }[rule] ?? 'map'
      fields[number] = `${name || protoName} ${typeOf(type)} ${shape}`.trim()
    }
    lines.push(`"${packageName}.${message}":${JSON.stringify(fields)}`)
  }
}
writeFileSync(new URL('../src/lib/kubernetes.json', import.meta.url), `{\n${lines.join(',\n')}\n}\n`)
