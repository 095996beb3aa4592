// The option `logger`. It applies to the whole process, so these tests have a file of their own.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { after, before, test } from 'node:test'
import Fastify from 'fastify'
import { Client, Lifecycle, type LogFields, type Logger, UnavailableError } from 'folkmoot'
import { fastifyFolkmoot } from 'folkmoot/fastify'
import { Store, until } from './support.js'

let store: Store

before(async () => {
  store = await Store.start()
})
after(() => store.remove())

type Logged = LogFields & { level: string; message: string }

function clientThatLogs(receive: (record: Logged) => unknown): Client {
  const at = (level: string) => (fields: LogFields, message: string) => receive({ ...fields, level, message })
  const logger = { info: at('info'), warn: at('warn'), error: at('error') }
  return Client.create({ endpoints: store.endpoint, logger })
}

/** Runs a job that throws `error`, until `isLogged` returns true. */
async function failUntil(client: Client, error: Error, isLogged: () => boolean): Promise<void> {
  const stop = new AbortController()
  const job = client.every(error.message, '1s', () => Promise.reject(error), { signal: stop.signal })
  await until('the record', isLogged)
  stop.abort()
  await assert.rejects(job)
}

// These two tests come first, because a logger can't be unset.
test('without a logger, the warning of a failed job has its stack', async (t) => {
  const warnings: (Error & { detail?: string })[] = []
  const listener = (warning: Error) => warnings.push(warning)
  process.on('warning', listener)
  t.after(() => process.off('warning', listener))
  await using client = store.client()
  const error = new RangeError('ink')

  await failUntil(client, error, () => warnings.some(({ detail }) => detail === error.stack))

  assert.match(`${warnings[0]?.message}`, /job failed/)
})

test("a lifecycle logs each step to Fastify's logger", async () => {
  await using client = store.client()
  await client.config('shop').set('size', 1)
  const lifecycle = new Lifecycle('shop', { client, config: (values) => values, drainMs: 0 })
  lifecycle.lead('shop/leader', ({ lostSignal }) => once(lostSignal, 'abort'))
  const lines: Record<string, unknown>[] = []
  const linesOf = (message: string) => lines.filter((line) => line['msg'] === message)
  const stream = { write: (line: string) => lines.push(JSON.parse(line)) }
  const app = Fastify({ logger: { stream } }).register(fastifyFolkmoot, { lifecycle })

  const url = await app.listen({ host: '127.0.0.1', port: 0 })
  await until('the election', () => linesOf('became leader').length > 0)
  const revision = await client.config('shop').set('size', 2)
  await until('the release', () => linesOf('applied a release').at(-1)?.['revision'] === Number(revision))
  await app.close()

  const steps = ['applied a release', 'registered', 'became leader', 'draining']
  const counts = steps.map((step) => linesOf(step).length)
  assert.deepEqual(counts, [2, 1, 1, 1])
  const [{ host, port } = {}] = linesOf('registered')
  assert.equal(`http://${host}:${port}`, url)
})

test('an outage logs its start, its end and the lost lock, with fields', async () => {
  const records: Logged[] = []
  await using client = clientThatLogs((record) => records.push(record))
  await client.lock('locks/import', { ttl: 5 })
  await store.down()
  await until('the loss', () => records.length >= 2)
  await store.up()
  await until('the end', () => records.length >= 3)

  const lines = records.map(({ level, message }) => `${level} ${message}`)
  assert.deepEqual(lines, [
    'warn store unavailable, retrying',
    'warn lock lost',
    'warn store available again',
  ])
  assert.ok(records[0]?.err instanceof UnavailableError)
  assert.equal(records[1]?.['name'], 'locks/import')
})

test('the record of a failed job has the error that its work has thrown', async () => {
  const records: Logged[] = []
  await using client = clientThatLogs((record) => records.push(record))
  const error = new RangeError('paper')
  await failUntil(client, error, () => records.some(({ message }) => message === 'job failed'))

  const record = records.find(({ message }) => message === 'job failed')
  assert.deepEqual([record?.level, record?.['name']], ['error', 'paper'])
  assert.equal(record?.err, error)
})

test('a logger that throws or rejects loses no record, and harms nothing', async () => {
  const warnings: string[] = []
  process.on('warning', ({ message }) => warnings.push(message))
  const loggers = { throws: () => assert.fail('broken'), rejects: () => Promise.reject(new Error('broken')) }
  for (const [name, receive] of Object.entries(loggers)) {
    await using client = clientThatLogs(receive)
    const isWanted = (text: string) => text.includes(`name="${name}"`) && text.includes('the logger failed')
    await failUntil(client, new Error(name), () => warnings.some(isWanted))
  }
})

test('console is a logger, and an object without its methods is none', async () => {
  await Client.create({ endpoints: store.endpoint, logger: console }).close()
  const logger = { warn() {} } as unknown as Logger
  assert.throws(
    () => Client.create({ endpoints: store.endpoint, logger }),
    /logger must have .* info is missing/,
  )
})
