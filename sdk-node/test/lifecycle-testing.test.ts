// What a lifecycle offers to an application's tests. No store runs here.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http'
import { test } from 'node:test'
import { setInterval } from 'node:timers/promises'
import { Lifecycle } from 'folkmoot'
import { z } from 'zod'

const Settings = z.object({ greeting: z.string(), size: z.number().default(3) })

test('a configuration from a test is parsed and applied, and the start then needs no store', async () => {
  const changes: unknown[] = []
  const onChange = (old: { greeting: string } | undefined, value: { greeting: string }) =>
    changes.push([old?.greeting, value.greeting])
  await using lifecycle = new Lifecycle('catalog', { config: Settings, configOptions: { onChange } })
  lifecycle.every('report', '1h', () => {})

  await lifecycle.useConfig({ greeting: 'hello' })
  await lifecycle.start({ address: '127.0.0.1', port: 8080 })
  await lifecycle.useConfig({ greeting: 'hi' })
  await assert.rejects(lifecycle.useConfig({ greeting: 1 }), /greeting/)

  assert.deepEqual(lifecycle.config, { greeting: 'hi', size: 3 })
  assert.deepEqual(changes, [
    [undefined, 'hello'],
    ['hello', 'hi'],
  ])
  await assert.rejects(new Lifecycle('plain').useConfig({}), /pass a parser/)
})

test('a test runs one tick, and gets its result or its error', async () => {
  await using lifecycle = new Lifecycle('catalog')
  lifecycle.every('report', '1h', (tick) => {
    tick.check()
    return [tick.timeMs, tick.attempt, tick.token]
  })

  assert.deepEqual(await lifecycle.runTick('report', { timeMs: 5000 }), [5000, 1, 1])
  await assert.rejects(lifecycle.runTick('report', { signal: AbortSignal.abort(new Error('lost')) }), /lost/)
  await assert.rejects(lifecycle.runTick('reprot'), /no such job.*declared=report/)
  await assert.rejects(lifecycle.runLeader('report'), /no such leader/)
})

test("a test runs a leader's work until its signal, and gets any other error", async () => {
  await using lifecycle = new Lifecycle('catalog')
  const stop = new AbortController()
  let rounds = 0
  lifecycle.lead('indexer', async ({ lostSignal: signal }) => {
    for await (const _ of setInterval(1, null, { signal })) if (++rounds === 2) stop.abort()
  })
  lifecycle.lead('waiting', ({ lostSignal }) => once(lostSignal, 'abort').then(() => 'lost'))
  lifecycle.lead('broken', () => assert.fail('broken'))

  await lifecycle.runLeader('indexer', { signal: stop.signal })

  assert.equal(rounds, 2)
  assert.equal(await lifecycle.runLeader('waiting'), 'lost')
  await assert.rejects(lifecycle.runLeader('broken', { signal: stop.signal }), /broken/)
})

test('a lifecycle that is never started warns of its job, and logs one error once a server listens', async (t) => {
  t.mock.timers.enable({ apis: ['setInterval'] })
  const lines: string[] = []
  const log = (level: string) => (fields: Record<string, unknown>, message: string) => {
    assert.match(message, /has not been started.*call lifecycle.serve/)
    lines.push(`${level} ${fields['service']}`)
  }
  const logger = { info() {}, warn: log('warn'), error: log('error') }
  await using forgotten = new Lifecycle('forgotten', { logger })
  forgotten.every('report', '1h', () => {})
  await using _withoutWork = new Lifecycle('reader')
  await using tested = new Lifecycle('tested')
  tested.every('report', '1h', () => {})
  await tested.runTick('report')
  process.env['FOLKMOOT_PASSIVE'] = '1'
  await using passive = new Lifecycle('passive')
  delete process.env['FOLKMOOT_PASSIVE']
  passive.every('report', '1h', () => {})

  t.mock.timers.tick(60_000)
  assert.deepEqual(lines.splice(0), ['warn forgotten'])

  const server = createServer().listen(0, '127.0.0.1')
  t.after(() => server.close())
  await once(server, 'listening')
  t.mock.timers.tick(60_000)
  assert.deepEqual(lines.sort(), ['error forgotten', 'error reader'])
})
