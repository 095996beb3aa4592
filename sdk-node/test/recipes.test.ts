// Signals, promises and errors in jobs, shards and the other recipes. The scenarios test the protocols.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { after, before, test } from 'node:test'
import { Client, ClosedError, type Held, prefix } from 'folkmoot'
import { Store, until } from './support.js'

let store: Store
before(async () => {
  store = await Store.start()
})
after(() => store.remove())

/** Work whose cleanup waits for the test, and then writes under the fence. */
class SlowToStop {
  started = 0
  stopped = false
  mayEnd = false
  run = async (held: Held) => {
    this.started++
    await once(held.lostSignal, 'abort')
    this.stopped = true
    await until('the test', () => this.mayEnd)
    await held.txn().put('checkpoint', '').commit()
  }
}

for (const method of ['every', 'shards']) {
  test(`aborted work of ${method} ends before its release`, async () => {
    await using client = store.client().namespace(method)
    const work = new SlowToStop()
    const stop = new AbortController()
    const { signal } = stop
    const loop =
      method === 'every'
        ? client.every('w', '10ms', work.run, { signal })
        : client.shards('w', 1, work.run, { signal })
    await until('the start', () => work.started)
    stop.abort()
    assert.equal((await client.locks()).length, 1)
    work.mayEnd = true
    await assert.rejects(loop, (thrown) => thrown === signal.reason)
    assert.ok((await client.get('checkpoint')).kv)
    assert.ok((await client.get(prefix('w/'))).kvs.every((kv) => kv.lease === 0n))
  })
}

test('a partition moves after its work has ended', async () => {
  const client = store.client().namespace('moves')
  const work = new SlowToStop()
  const found: unknown[] = []
  const first = client.shards('g', 2, work.run)
  await until('both partitions', () => work.started === 2)
  const second = client.shards('g', 2, async () => found.push((await client.get('checkpoint')).kv))
  await until('the stop', () => work.stopped)
  work.mayEnd = true
  await until('the move', () => found.length)
  assert.ok(found[0])
  await Promise.all([client.close(), assert.rejects(first, ClosedError), assert.rejects(second, ClosedError)])
})

test('a job survives any thrown value', async () => {
  await using client = store.client()
  const values = [undefined, Object.create(null), new Error()]
  const stop = new AbortController()
  const work = () => {
    if (values.length > 0) throw values.pop()
    stop.abort()
    stop.signal.throwIfAborted()
  }
  await assert.rejects(client.every('job', '10ms', work, { signal: stop.signal }), { name: 'AbortError' })
  assert.equal((await client.lastRun('job'))?.state, 'interrupted')
})

test('stm returns the result of the run that committed', async () => {
  await using client = store.client()
  const result = await client.stm(async (tx) => {
    const value = await tx.get('n')
    if (value === undefined) assert.equal(await client.increment('n', 2n ** 62n + 1n), 2n ** 62n + 1n)
    tx.delete('n')
    return value
  })
  assert.equal(`${result}`, `${2n ** 62n + 1n}`)
  assert.equal((await client.get('n')).kv, undefined)
})

test('a message is delivered again until its block acknowledges it', async () => {
  await using client = store.client()
  await client.enqueue('q', 'a')
  for (const attempt of [1, 2]) {
    await using message = await client.receive('q', { timeoutMs: 60_000 })
    assert.equal(message.attempt, attempt)
    if (attempt === 2) await message.ack()
  }
  assert.deepEqual((await client.get(prefix('q/'))).kvs, [])
})

test('an invalid argument is named', async () => {
  await using client = store.client()
  const work = () => {}
  await assert.rejects(client.every('j', 30 as never, work), /TypeError: schedule/)
  await assert.rejects(client.every('j', '1s', null as never), /TypeError: work/)
  await assert.rejects(client.every('j', '1s', work, { timezone: 'UTC' } as never), /unknown option timezone/)
  await assert.rejects(client.shards('g', -1, work), /RangeError: partitions/)
  await assert.rejects(client.semaphore('s', 1.5), /RangeError: limit/)
  await assert.rejects(client.increment('n', 2n ** 63n), /RangeError: by/)
  await assert.rejects(
    client.stm(function* () {}),
    /generator/,
  )
})

test('an aborted job lets its tick finish within the grace', async () => {
  await using client = store.client()
  const stop = new AbortController()
  const work = async (tick: Held) => {
    stop.abort()
    for (let i = 0; i < 10; i++) await tick.txn().put('graceful', '').commit({ signal: tick.lostSignal })
  }
  await assert.rejects(client.every('grace', '10ms', work, { signal: stop.signal, graceMs: 60_000 }))
  assert.equal((await client.lastRun('grace'))?.state, 'succeeded')
})

test('results and their parts survive JSON.stringify', async () => {
  await using client = store.client().namespace('json/')
  const endpoint = client.endpoints[0] as string
  await using watch = await client.watch('k')
  await using guard = await client.tryLock('lock')
  await using leaders = await client.observe('lock')
  await using services = await client.registry('prod').subscribe('users')
  const lease = await client.leases.grant(60)
  const visit = (result: unknown) => {
    if (typeof result !== 'object' || result === null) return
    JSON.stringify(result)
    Object.values(result).forEach(visit)
  }
  visit([
    [await client.put('k', 'v'), await client.get('k'), await client.delete('x'), await client.history('k')],
    [await guard.txn().delete('x').commit(), await client.locks(), await client.leader('lock')],
    [await watch.read(), await leaders.read(), await services.read(), await client.config('c').items()],
    [lease, await client.leases.list(), await client.maintenance.status(endpoint)],
  ])
  const { kv } = JSON.parse(JSON.stringify(await client.get('k')))
  assert.deepEqual([kv.key, kv.value, kv.version], ['k', 'v', '1'])
})

test('new Client names the calls to use instead', () => {
  assert.throws(() => Reflect.construct(Client, ['127.0.0.1:2379']), /Client\.connect/)
})

test('the scope of a client waits for an aborted job', async () => {
  const stop = new AbortController()
  const work = async (tick: Held) => {
    stop.abort()
    for (let i = 0; i < 10; i++) await tick.txn().put('k', '').commit()
  }
  {
    await using client = store.client()
    const job = client.namespace('scope/').every('j', '10ms', work, { signal: stop.signal, graceMs: 60_000 })
    await Promise.race([job, once(stop.signal, 'abort')])
  }
  await using client = store.client()
  assert.equal((await client.lastRun('scope/j'))?.state, 'succeeded')
})
