import assert from 'node:assert/strict'
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { after, before, test } from 'node:test'

const PROGRAM = `
import { Client, type FolkmootError, prefix, type SessionState } from 'folkmoot'

export async function main(): Promise<void> {
  const client = await Client.connect({ endpoints: 'localhost' })
  const session = await client.session({ ttl: 15 })
  session.on('lost', (error) => { const why: FolkmootError = error; console.log(why.code) })
  session.once('state', (state) => { const now: SessionState = state; console.log(now) })
  await (await session.mutex('m').lock()).unlock()
  console.log((await client.get(prefix('a/'))).kvs.length)
}
`

/** Directory of a program that has installed the package. */
let app: string

before(() => {
  app = mkdtempSync(join(tmpdir(), 'folkmoot-package-'))
  const installed = join(app, 'node_modules/folkmoot')
  mkdirSync(installed, { recursive: true })
  mkdirSync(join(app, 'node_modules/@types'))
  execFileSync('npm', ['pack', '--silent', '--pack-destination', app])
  const packed = readdirSync(app).find((name) => name.endsWith('.tgz'))
  assert.ok(packed)
  execFileSync('tar', ['-xzf', join(app, packed), '-C', installed, '--strip-components=1'])
  // Use the newest Node type definitions, not the ones with which the package was compiled.
  symlinkSync(resolve('node_modules/types-node-newest'), join(app, 'node_modules/@types/node'))
  writeFileSync(join(app, 'main.ts'), PROGRAM)
})
after(() => rmSync(app, { recursive: true }))

test('import and require load the same Fastify plugin, even if Fastify is not installed', () => {
  const program = `
    const required = require('folkmoot/fastify').fastifyFolkmoot
    import('folkmoot/fastify').then((imported) => console.log(imported.fastifyFolkmoot === required, typeof required))`
  assert.equal(
    execFileSync(process.execPath, ['-e', program], { cwd: app, encoding: 'utf8' }),
    'true function\n',
  )
})

for (const compiler of ['typescript', 'typescript-5']) {
  for (const options of [
    '--module nodenext',
    '--module commonjs',
    '--module esnext --moduleResolution bundler',
  ]) {
    test(`the packed package compiles with ${compiler} ${options}`, () => {
      const tsc = resolve('node_modules', compiler, 'bin/tsc')
      const flags = `--strict --noEmit --target es2022 --types node ${options} main.ts`.split(' ')
      const { status, stdout } = spawnSync(process.execPath, [tsc, ...flags], { cwd: app, encoding: 'utf8' })
      assert.equal(status, 0, stdout)
    })
  }
}
