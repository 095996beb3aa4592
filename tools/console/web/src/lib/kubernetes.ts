/**
 * Decodes the objects that Kubernetes stores: `k8s\0`, then a `runtime.Unknown` in protobuf.
 * Source: https://kubernetes.io/docs/reference/using-api/api-concepts/#protobuf-encoding
 */

import { stringify } from 'yaml'
import table from './kubernetes.json'
import { toBase64, toText } from './value'

/** `scripts/kubernetes.mjs` writes and describes this table. */
const messages: Record<string, Record<string, string> | undefined> = table

type Wire = bigint | Uint8Array

function* fields(bytes: Uint8Array): Generator<[number, Wire]> {
  let at = 0
  const take = (length: number) => {
    if (length < 0 || at + length > bytes.length) throw new Error('message is truncated')
    return bytes.subarray(at, (at += length))
  }
  const varint = () => {
    for (let value = 0n, shift = 0n; shift < 70n; shift += 7n) {
      const byte = take(1)[0]!
      value |= BigInt(byte & 127) << shift
      if (byte < 128) return BigInt.asIntN(64, value)
    }
    throw new Error('number is too long')
  }
  while (at < bytes.length) {
    const tag = Number(varint())
    const kind = tag & 7
    if (![0, 1, 2, 5].includes(kind)) throw new Error('message is not protobuf')
    yield [tag >> 3, kind === 0 ? varint() : take(kind === 2 ? Number(varint()) : kind === 1 ? 8 : 4)]
  }
}

const bytesOf = (wire?: Wire) => (wire instanceof Uint8Array ? wire : new Uint8Array())
const field = (wire: Wire | undefined, number: number) => new Map(fields(bytesOf(wire))).get(number)
const text = (wire?: Wire) => toText(bytesOf(wire)) ?? toBase64(bytesOf(wire))

function attempt(read: () => unknown, wire?: Wire): unknown {
  try {
    return read()
  } catch {
    return text(wire)
  }
}

/** Types without an entry have a form of their own in JSON, or are newer than the table. */
function decode(type: string, wire: Wire = new Uint8Array()): unknown {
  if (typeof wire === 'bigint') return type === 'bool' ? wire !== 0n : wire
  switch (type) {
    case 'string':
    case 'bytes':
      return text(wire)
    case 'Time':
    case 'MicroTime':
      return wire.length ? new Date(Number(field(wire, 1)) * 1000).toISOString().replace('.000', '') : null
    case 'Quantity':
      return text(field(wire, 1))
    case 'IntOrString':
      return field(wire, 1) ? text(field(wire, 3)) : field(wire, 2)
    case 'FieldsV1':
    case 'RawExtension':
      return attempt(() => JSON.parse(text(field(wire, 1))), field(wire, 1))
    default:
      return messages[type] ? message(type, wire) : (toText(wire) ?? attempt(() => message(type, wire), wire))
  }
}

function message(type: string, bytes: Uint8Array): Map<string, unknown> {
  const object = new Map<string, unknown>()
  const slot = <T>(name: string, empty: T) => object.set(name, object.get(name) ?? empty).get(name) as T
  for (const [number, wire] of fields(bytes)) {
    const [name = '', written = '', shape] = (messages[type]?.[number] ?? `field${number} ? list`).split(' ')
    const inner = written.startsWith('.') ? type.slice(0, type.lastIndexOf('.')) + written : written
    if (shape === 'map') {
      slot(name, new Map()).set(text(field(wire, 1)), decode(inner, field(wire, 2)))
      continue
    }
    const value = decode(inner, wire)
    if (shape === 'list') slot<unknown[]>(name, []).push(value)
    else if (shape === 'inline' && value instanceof Map) value.forEach((value, name) => object.set(name, value))
    else if (value || shape === 'keep') object.set(name, value)
  }
  return object
}

/** Returns the object as `kubectl get -o yaml` would, except that binary fields are text where possible. */
export function toYaml(bytes: Uint8Array): string {
  if (bytes[3] !== 0) return '# The API server has encrypted this object. Only it has the key.'
  const [meta, raw] = [1, 2].map((number) => field(bytes.subarray(4), number))
  const [apiVersion, kind] = [text(field(meta, 1)), text(field(meta, 2))]
  const object = message(
    messages[`${apiVersion}.${kind}`] ? `${apiVersion}.${kind}` : 'meta.PartialObjectMetadata',
    bytesOf(raw),
  )
  // Like kubectl, omit the bookkeeping of server-side apply, which is often longer than the object.
  const metadata = object.get('metadata')
  if (metadata instanceof Map) metadata.delete('managedFields')
  return stringify(new Map([['apiVersion', apiVersion], ['kind', kind], ...object]), { lineWidth: 0 })
}
