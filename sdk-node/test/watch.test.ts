import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { type Client, ClosedError, CompactedError, prefix } from 'folkmoot'
import { random, Store, until } from './support.js'

let store: Store
let client: Client
before(async () => {
  store = await Store.start()
  client = store.client()
})
after(async () => {
  await client.close()
  await store.remove()
})

test('changes are delivered once, in order, in whole revisions', async () => {
  const watch = await client.watch(prefix('w/'), { prev: true })
  await client.put('w/a', '1')
  await client.txn().put('w/a', '2').put('w/b', '3').commit()
  await client.delete('w/a')
  const batches = [await watch.read(), await watch.read(), await watch.read()]
  assert.deepEqual(
    batches.map((batch) =>
      batch?.events.map(({ type, kv, prev }) => [type, `${kv.key}`, `${prev?.value ?? ''}`]),
    ),
    [
      [['put', 'w/a', '']],
      [
        ['put', 'w/a', '1'],
        ['put', 'w/b', ''],
      ],
      [['delete', 'w/a', '2']],
    ],
  )
  watch.close()
  assert.equal(await watch.read(), undefined)
})

test('a read queued behind another read can be aborted', async () => {
  const watch = await client.watch('w/queued')
  const controller = new AbortController()
  const [first, second, third] = [watch.read(), watch.read({ signal: controller.signal }), watch.read()]
  controller.abort(new Error('aborted'))
  await assert.rejects(second, /aborted/)
  for (const [value, read] of [first, third].entries()) {
    await client.put('w/queued', `${value}`)
    assert.equal(Number((await read)?.events[0]?.kv.value), value)
  }
  watch.close()
})

test('300 events are delivered in order to a reader with random timeouts', async () => {
  const watch = await client.watch('w/many')
  const writing = (async () => {
    for (let n = 0; n < 300; n++) await client.put('w/many', `${n}`)
  })()
  const chance = random(7)
  const got: number[] = []
  let given_up = 0
  while (got.length < 300) {
    const timer = new AbortController()
    const timeout = setTimeout(() => timer.abort(new Error('too late')), chance() * 3)
    try {
      const batch = await watch.read({ signal: timer.signal })
      for (const event of batch?.events ?? []) got.push(Number(event.kv.value))
    } catch (thrown) {
      assert.equal((thrown as Error).message, 'too late')
      given_up++
    } finally {
      clearTimeout(timeout)
    }
  }
  await writing
  assert.deepEqual(
    got,
    Array.from({ length: 300 }, (_, n) => n),
  )
  assert.ok(given_up > 0, 'some reads must have timed out')
  watch.close()
})

test('workers that share a watch get each event once, however often their next() times out', async () => {
  const watch = await client.watch('w/shared')
  const chance = random(88)
  const got: number[] = []
  let timeouts = 0
  const work = async () => {
    while (got.length < 200) {
      const signal = AbortSignal.timeout(Math.floor(chance() * 3))
      const result = await watch.next({ signal }).catch((thrown) => {
        assert.equal(thrown, signal.reason)
        timeouts++
      })
      for (const event of result?.value?.events ?? []) got.push(Number(event.kv.value))
    }
  }

  const workers = Promise.all([work(), work(), work()])
  for (let n = 0; n < 200; n++) await client.put('w/shared', `${n}`)
  await workers
  assert.deepEqual(
    got.sort((one, other) => one - other),
    Array.from({ length: 200 }, (_, n) => n),
  )
  assert.ok(timeouts > 0, 'some calls must have timed out')
  watch.close()
})

test('two pending next() calls in races get one event each', async () => {
  const watch = await client.watch('w/race')
  const never = new Promise<never>(() => {})
  const both = Promise.all([Promise.race([watch.next(), never]), Promise.race([watch.next(), never])])
  for (const value of ['1', '2']) await client.put('w/race', value)

  const got = (await both).map((result) => `${result.value?.events[0]?.kv.value}`)
  assert.deepEqual(got, ['1', '2'])
  watch.close()
})

test('concurrent calls of next() get one event each', async () => {
  const watch = await client.watch('w/all')
  const all = Promise.all([watch.next(), watch.next(), watch.read()])
  for (const value of ['1', '2', '3']) await client.put('w/all', value)

  const [first, second, third] = await all
  const got = [first.value, second.value, third].map((batch) => `${batch?.events[0]?.kv.value}`)
  assert.deepEqual(got, ['1', '2', '3'])
  watch.close()
})

test('for await reads a watch, and break closes it', async () => {
  const streams = client.watchStreamCount
  const watch = await client.watch('w/loop')
  await client.put('w/loop', '1')
  for await (const batch of watch) {
    assert.equal(batch.events.length, 1)
    break
  }
  assert.deepEqual(await watch.next(), { done: true, value: undefined })
  await until('the gRPC stream to end', () => client.watchStreamCount <= streams)
})

test('a pending read ends when the stream is closed', async () => {
  const watch = await client.watch('w/nothing')
  const waiting = watch.next()
  await sleep(10)
  await watch.return()
  assert.deepEqual(await waiting, { done: true, value: undefined })
})

test('concurrent reads get one event each, in their order', async () => {
  const watch = await client.watch('w/two')
  const readers = [watch.read(), watch.read(), watch.read()]
  for (const value of ['1', '2', '3']) await client.put('w/two', value)
  const got = (await Promise.all(readers)).map((batch) => `${batch?.events[0]?.kv.value}`)
  assert.deepEqual(got, ['1', '2', '3'])
  watch.close()
})

test('a watch whose signal is aborted ends with the reason', async () => {
  const controller = new AbortController()
  const watch = await client.watch('w/signal', { signal: controller.signal })
  const waiting = watch.next()
  controller.abort(new Error('enough'))
  await assert.rejects(waiting, { message: 'enough' })
  await assert.rejects(client.watch('w/signal', { signal: controller.signal }), { message: 'enough' })
})

test('a watch from a compacted revision fails with CompactedError', async () => {
  const first = await client.put('w/c', '1')
  const second = await client.put('w/c', '2')
  await client.compact(second.header.revision)
  const watch = await client.watch('w/c', { fromRevision: first.header.revision })
  const error = await watch.next().catch((thrown: unknown) => thrown)
  assert.ok(error instanceof CompactedError, String(error))
  assert.equal(error.compactRevision, second.header.revision)
  assert.deepEqual(await watch.next(), { done: true, value: undefined })
})

test('a backlog is delivered in order before its error, and not after a close', async () => {
  const { revision } = (await client.put('w/backlog', '0')).header
  for (let n = 1; n < 100; n++) await client.put('w/backlog', `${n}`)

  const buffer = { batches: 10, bytes: 1 << 20 }
  const full = await client.watch('w/backlog', { fromRevision: revision, buffer, failWhenFull: true })
  // The backlog arrives in one response, which overflows the first watch's buffer.
  const closed = await client.watch('w/backlog', { fromRevision: revision })
  assert.equal((await closed.read())?.revision, revision)
  closed.close()
  assert.equal(await closed.read(), undefined)

  const got: bigint[] = []
  await assert.rejects(
    async () => {
      for await (const batch of full) got.push(batch.revision - revision)
    },
    { code: 'OVERFLOW' },
  )
  assert.deepEqual(
    got,
    Array.from({ length: Math.max(got.length, 10) }, (_, n) => BigInt(n)),
  )
})

test('a watch continues after a restart of the server', async () => {
  const watch = await client.watch(prefix('w/restart/'))
  await client.put('w/restart/a', '1')
  assert.equal(`${(await watch.read())?.events[0]?.kv.value}`, '1')
  await store.down()
  await store.up()
  await until('the store to take a write', () =>
    client.put('w/restart/b', '2').then(
      () => true,
      () => false,
    ),
  )
  assert.equal(`${(await watch.read())?.events[0]?.kv.value}`, '2')
  watch.close()
})

test('after the client is closed, its streams end and its calls fail', async () => {
  const other = store.client()
  const watch = await other.watch('w/closed')
  const waiting = watch.next()
  await other.close()
  assert.deepEqual(await waiting, { done: true, value: undefined })
  await assert.rejects(other.get('k'), ClosedError)
})
