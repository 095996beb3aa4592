// The workloads of ../recipes.py in Node.

import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import { load, sdk } from './packages.mjs'

const [library, workload, endpoint, count, seed] = process.argv.slice(2)
const size = Number(count)

const NAME = 'shop'
const PREFIX = `services/default/${NAME}/`
const RECORD = JSON.stringify({ Addr: '10.1.0.1:80' })
const SAMPLES = 9
const TICKS = 3
const TTL = 15
const POLL_MS = 50
/** Lets the last contenders open their watches. */
const SETTLE_MS = 200

/** @typedef {(number: number) => Promise<unknown>} Work */
/** @typedef {Record<string, () => Promise<number>>} Workloads Each returns milliseconds. */

const range = (/** @type {number} */ length) => Array.from({ length }, (_, index) => index)
const middle = (/** @type {number[]} */ times) => times.toSorted((a, b) => a - b)[times.length >> 1]

/** @type {(runs: number, work: Work) => Promise<number[]>} */
async function timesOf(runs, work) {
  const times = []
  for (const number of range(runs)) {
    const began = performance.now()
    await work(number)
    times.push(performance.now() - began)
  }
  return times
}

const median = async (/** @type {Work} */ work) => middle(await timesOf(SAMPLES, work))
const total = async (/** @type {Work} */ work) =>
  (await timesOf(size, work)).reduce((sum, time) => sum + time)

/**
 * @param {() => Promise<() => Promise<unknown>>} enter Waits for its turn, and returns the release.
 * @param {() => Promise<number>} countContenders
 */
async function handOver(enter, countContenders) {
  const release = await enter()
  const contenders = Promise.all(range(size).map(async () => (await enter())()))
  while ((await countContenders()) <= size) await sleep(POLL_MS)
  await sleep(SETTLE_MS)

  const [time] = await timesOf(1, () => Promise.all([release(), contenders]))
  assert.equal(await countContenders(), 0)
  return time
}

/** @returns {Promise<Workloads>} */
async function folkmoot() {
  const { Client, prefix } = sdk()
  const client = await Client.connect(endpoint)
  const registry = client.registry()
  const config = client.config(NAME)
  const countContenders = async () => (await client.get(prefix(`${NAME}/`))).kvs.length
  /** @type {unknown[]} */
  const held = []

  async function subscribed() {
    const events = await registry.subscribe(NAME)
    const first = await events.read()
    assert(first?.type === 'snapshot' && first.instances.length === size)
    return events
  }

  return {
    async free_lock() {
      const cycle = async () => assert(await (await client.lock(NAME)).unlock())
      await cycle()
      return total(cycle)
    },
    lock_queue: () =>
      handOver(async () => {
        const session = await client.session()
        held.push(session)
        const guard = await session.mutex(NAME).lock()
        return () => guard.unlock()
      }, countContenders),
    election: () =>
      handOver(async () => {
        const session = await client.session()
        held.push(session)
        const leadership = await session.election(NAME).campaign('')
        return () => leadership.resign()
      }, countContenders),
    async register() {
      const instance = { service: NAME, host: '10.1.0.1' }
      const time = await total(async (n) =>
        held.push(await registry.register({ ...instance, port: n + 1, id: `${n}` })),
      )
      assert.equal((await registry.resolve(NAME)).length, size)
      return time
    },
    subscribe: () => median(async () => (await subscribed()).close()),
    async balancer() {
      const time = await median(async () => assert((await registry.balancer(NAME)).pick().addr))
      assert.equal((await registry.balancer(NAME)).instances().length, size)
      return time
    },
    async change() {
      const balancer = await registry.balancer(NAME)
      const events = await subscribed()
      return median(async (number) => {
        await client.put(`${PREFIX}new${number}`, RECORD)
        const event = await events.read()
        assert(event?.type === 'delta' && event.added.length === 1)
        balancer.pick()
      })
    },
    async publish() {
      const value = (/** @type {string} */ place) =>
        createHash('sha256').update(`${seed} ${place}`).digest().readUInt32BE()
      const releases = range(SAMPLES).map((n) =>
        Object.fromEntries(range(size).map((i) => [`item${i}`, value(`${n} ${i}`)])),
      )
      const time = await median((number) => config.publish(releases[number]))
      assert.equal((await config.history()).length, SAMPLES)
      return time
    },
    open_config: () =>
      median(async () => {
        const reader = await config.typed((tree) => Object.keys(Object(tree)))
        assert.equal(reader.current.length, size)
        held.push(reader)
      }),
    jobs: () =>
      new Promise((resolve, reject) => {
        const starts = new Map()
        /** @type {number[]} */
        const delays = []
        function work(/** @type {{ timeMs: number }} */ { timeMs }) {
          starts.set(timeMs, (starts.get(timeMs) ?? 0) + 1)
          if (starts.get(timeMs) === size) delays.push(Date.now() - timeMs)
          if (delays.length === TICKS) resolve(middle(delays))
        }
        for (const number of range(size))
          client.every(`jobs/${number}`, '1s', work, { missed: 'all' }).catch(reject)
      }),
  }
}

/** @returns {Promise<Workloads>} */
async function etcd3() {
  const { Etcd3 } = load('etcd3')
  const client = new Etcd3({ hosts: endpoint, grpcOptions: { 'grpc.max_receive_message_length': -1 } })
  const countKeys = async (/** @type {string} */ start) => Number(await client.getAll().prefix(start).count())
  await countKeys(PREFIX)

  return {
    async free_lock() {
      const cycle = async () => (await client.lock('peer').acquire()).release()
      await cycle()
      return total(cycle)
    },
    election: () =>
      handOver(
        async () => {
          const campaign = await client.election('peer').campaign('').wait()
          return () => campaign.resign()
        },
        () => countKeys('election/peer/'),
      ),
    async register() {
      const time = await total((number) => client.lease(TTL).put(`peer/${number}`).value(RECORD).exec())
      assert.equal(await countKeys('peer/'), size)
      return time
    },
    subscribe: () =>
      median(async () => {
        assert.equal(Object.keys(await client.getAll().prefix(PREFIX).json()).length, size)
        await client.watch().prefix(PREFIX).create()
      }),
    async change() {
      const watcher = await client.watch().prefix(PREFIX).create()
      return median(async (number) => {
        const [[kv]] = await Promise.all([
          once(watcher, 'put'),
          client.put(`${PREFIX}peer${number}`).value(RECORD),
        ])
        assert(JSON.parse(kv.value).Addr)
      })
    },
  }
}

const workloads = await (library === 'folkmoot' ? folkmoot() : etcd3())
console.log((await workloads[workload]()) / 1000)
process.exit(0)
