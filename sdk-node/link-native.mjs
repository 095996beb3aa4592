// Installs an addon that cargo has built, with its loader and type definitions. Reads cargo's JSON messages from stdin.
//
// `napi build` writes the same files, but compiles all dependencies again instead of using those of the workspace.

import { copyFile, rm, writeFile } from 'node:fs/promises'
import { createInterface } from 'node:readline'
import { generateTypeDef, parseTriple, readNapiConfig, writeJsBinding } from '@napi-rs/cli'

const [target] = process.argv.slice(2)
let library
let typeDefDir
for await (const line of createInterface({ input: process.stdin })) {
  const message = JSON.parse(line)
  if (message.package_id?.includes('#folkmoot-node@')) {
    typeDefDir ??= message.out_dir
    library ??= message.target?.kind.includes('cdylib') ? message.filenames[0] : undefined
  }
}
if (!library || !typeDefDir) {
  throw new Error('cargo did not build folkmoot-node')
}

const { binaryName, packageName, packageJson } = await readNapiConfig('package.json')
const addon = `${binaryName}.${parseTriple(target).platformArchABI}.node`
// Overwriting the file would crash processes that have loaded it.
await rm(addon, { force: true })
await copyFile(library, addon)
const { exports: idents, dts } = await generateTypeDef({ typeDefDir, cwd: '.', declareBindingTarget: true })
await writeFile('native.d.cts', dts)
await writeJsBinding({
  platform: true,
  jsBinding: 'native.cjs',
  outputDir: '.',
  version: packageJson.version,
  binaryName,
  packageName,
  idents,
})
