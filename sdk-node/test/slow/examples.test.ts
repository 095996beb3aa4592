import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readdirSync, readFileSync } from 'node:fs'
import { Agent } from 'node:http'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { type TestContext, test } from 'node:test'
import { prefix } from 'folkmoot'
import { Store, until } from '../support.js'
import { request } from './http.js'

const LIMIT = { timeout: 120_000 }
/** Loading a framework can take long while other suites use the processors. */
const START_MS = 60_000

/** Starts a store with the configuration that the examples need. */
async function setUp(t: TestContext) {
  const store = await Store.start()
  const client = store.client()
  t.after(() => client.close().finally(() => store.remove()))
  await client.config('catalog').set('greeting', 'hello')

  const run = (example: string, variables = {}) => {
    const env = {
      ...process.env,
      FOLKMOOT_ENDPOINTS: store.endpoint,
      HOST: '127.0.0.1',
      PORT: '0',
      ...variables,
    }
    const file = join(__dirname, '../../examples', example)
    const child = spawn(process.execPath, [file], { env, stdio: ['ignore', 'ignore', 'pipe'] })
    t.after(() => child.kill('SIGKILL'))
    return { child, exited: once(child, 'exit'), errors: text(child.stderr) }
  }
  return { client, run, instances: () => client.registry('default').resolve('catalog') }
}

test('the guide shows the examples as they are', () => {
  const guide = readFileSync('../docs/guides/node-services.md', 'utf8')
  for (const name of readdirSync('examples')) {
    assert.ok(guide.includes(readFileSync(join('examples', name), 'utf8')), name)
  }
})

for (const example of ['fastify.mjs', 'express.mjs', 'nest.mjs']) {
  test(`${example} follows its configuration, drains on SIGTERM and exits`, LIMIT, async (t) => {
    const { client, run, instances } = await setUp(t)
    const { child, exited, errors } = run(example)

    const { addr } = await until('the registration', async () => (await instances())[0], START_MS)
    const url = `http://${addr}`
    assert.equal((await request(url)).body, 'hello')
    await client.config('catalog').set('greeting', 'hi')
    await until('the new greeting', async () => (await request(url)).body === 'hi')

    child.kill('SIGTERM')
    await until('the drain', async () => (await instances())[0]?.health === 'draining')
    // A repeated signal must not cut the shutdown short.
    child.kill('SIGTERM')
    assert.equal((await request(url)).body, 'hi')

    assert.deepEqual(await exited, [0, null], await errors)
    assert.deepEqual(await instances(), [])
  })
}

test('Fastify exits with the reason if it cannot register', LIMIT, async (t) => {
  const { client, run } = await setUp(t)
  await client.registry('default').register({ service: 'catalog', id: 'taken', host: 'elsewhere', port: 1 })

  const { exited, errors } = run('fastify.mjs', { FOLKMOOT_INSTANCE_ID: 'taken' })

  assert.deepEqual(await exited, [1, null])
  assert.match(await errors, /RegistryError.*taken/)
})

test('cluster workers are one instance, which stays up when one stops and in a reload', LIMIT, async (t) => {
  const { client, run, instances } = await setUp(t)
  const { child, exited, errors } = run('cluster.mjs', { FOLKMOOT_DRAIN_SECONDS: '2' })
  // A worker campaigns after it has registered.
  await until(
    'both workers',
    async () => (await client.get(prefix('apps/catalog/indexer/'))).kvs.length === 2,
  )
  const before = await instances()
  assert.equal(before.length, 1)

  const callers = Array.from({ length: 4 }, () => new Agent({ keepAlive: true }))
  // The second step replaces the only worker that is left.
  for (const stopLeader of [(pid: number) => process.kill(pid, 'SIGTERM'), () => child.kill('SIGHUP')]) {
    const leader = await until('a leader', () => client.leader('apps/catalog/indexer'))
    const pid = Number(`${leader.value}`.split(':').at(-1))
    stopLeader(pid)
    await until('the exit of the worker', async () => {
      const responses = await Promise.all(callers.map((agent) => request(`http://${before[0]?.addr}`, agent)))
      for (const { body } of responses) assert.equal(body, 'hello')
      assert.deepEqual(await instances(), before)
      return !isRunning(pid)
    })
  }
  assert.deepEqual(await instances(), before)

  child.kill('SIGTERM')
  await until('the drain', async () => (await instances())[0]?.health === 'draining')
  assert.deepEqual(await exited, [0, null], await errors)
  assert.deepEqual(await instances(), [])
})

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0)
  } catch {
    return false
  }
}
