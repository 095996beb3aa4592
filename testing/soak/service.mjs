// As service.py and churn.py, in Node.

import assert from 'node:assert'
import { randomBytes } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'

const SETTINGS = JSON.parse(process.argv[2])
const SHORT_TTL_SECONDS = 5
const WORKERS = 4
const COLLECTION_INTERVAL_MS = 20_000

// V8 collects its old generation when a process is idle, or at a limit that varies with the speed of the machine. This
// process is never idle, and the limit would move its memory by more than a leak does.
setInterval(() => globalThis.gc(), COLLECTION_INTERVAL_MS)

const { Client } = await import(`${SETTINGS.node_sdk}/dist/index.mjs`)
const client = await Client.connect()
const registry = client.registry('default')
const config = client.config('node')

const emptyReport = () => ({ done: {}, failed: {}, latencies_ms: [] })
let report = emptyReport()

function count(counts, kind) {
  counts[kind] = (counts[kind] ?? 0) + 1
}

const operations = {
  async writes(number) {
    const key = `state/${number % SETTINGS.keys}`
    const start = performance.now()
    await client.put(key, randomBytes(SETTINGS.value_bytes))
    report.latencies_ms.push(Number((performance.now() - start).toFixed(2)))
    assert((await client.get(key)).kv)
  },

  async locks(number) {
    const session = await client.session()
    const guard = await session.mutex(`locks/node-${number}`).lock()
    await guard.unlock()
    await session.close()
  },

  async watches(number) {
    const key = `results/node-${number}`
    const events = await client.watch(key)
    await client.put(key, 'done')
    assert(await events.read())
    events.close()
    await client.delete(key)
  },

  async logins() {
    const visitor = await Client.connect()
    assert((await visitor.get('state/0')).kv)
    await visitor.close()
  },

  async messages(number) {
    await client.enqueue('queues/node', `${number}`)
    const message = await client.receive('queues/node')
    await message.ack()
  },

  async expiries(number) {
    const lease = await client.leases.grant(SHORT_TTL_SECONDS)
    await client.put(`presence/node-${number}`, 'here', { lease: lease.id })
  },

  async elections(number) {
    await client.lead(`leaders/node-${number}`, async () => {})
  },

  async deployments(number) {
    const id = `node-${number}`
    const reader = await config.typed((tree) => tree, { id })
    const registration = await registry.register({ service: 'web', id, host: '127.0.0.1', port: 81, version: id })
    assert((await registry.resolve('web')).length)
    await registration.deregister()
    reader.close()
  },

  async releases(number) {
    await config.publish({ version: number }, { keep: SETTINGS.releases_kept })
  },
}

async function runTick(tick) {
  await tick.txn().put('reports/node', `${tick.timeMs}`).commit()
  count(report.done, 'ticks')
}

function repeat(kind, rate) {
  const start = performance.now()
  let next = 0

  async function work() {
    for (;;) {
      const number = next++
      await sleep(Math.max(0, start + (1000 * number) / rate - performance.now()))
      try {
        await operations[kind](number)
        count(report.done, kind)
      } catch (error) {
        count(report.failed, kind)
        console.error(`operation failed kind=${kind} error=${error}`)
      }
    }
  }

  return Promise.all(Array.from({ length: WORKERS }, work))
}

async function followAndReport() {
  const reader = await config.typed((tree) => tree, { cacheDir: SETTINGS.folder })
  const view = await client.view('presence/')
  await registry.register({ service: 'web', host: '127.0.0.1', port: 81 })
  const balancer = await registry.balancer('web')

  for (;;) {
    // The garbage collector may close objects that are no longer used.
    assert(reader.current && view.snapshot())
    balancer.pick().ok()
    console.log(JSON.stringify(report))
    report = emptyReport()
    await sleep(1000)
  }
}

await operations.releases(-1)
await Promise.all([
  followAndReport(),
  ...Array.from({ length: SETTINGS.jobs }, (_, job) => client.every(`jobs/node-${job}`, '1s', runTick, { missed: 'all' })),
  ...Object.entries(SETTINGS.rates).map(([kind, rate]) => repeat(kind, rate)),
])
