// The option `logger`. It applies to the whole process, so these tests have a file of their own.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { Client, type LogFields, type Logger, UnavailableError } from 'folkmoot'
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
