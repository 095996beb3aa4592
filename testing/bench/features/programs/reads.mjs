// Prints the shortest time in which a client reads the keys of a prefix, or replays their events. See reads.py.

import assert from 'node:assert/strict'
import { load, sdk } from './packages.mjs'

const [library, work, endpoint, start, size, tries] = process.argv.slice(2)
const count = Number(size)

async function folkmoot() {
  const { Client, prefix } = sdk()
  const client = await Client.connect(endpoint)
  return {
    read: async () => (await client.get(prefix(start))).kvs.length,
    async replay() {
      let seen = 0
      for await (const batch of await client.watch(prefix(start), { fromRevision: 1 })) {
        seen += batch.events.length
        if (seen >= count) break
      }
      return seen
    },
    close: () => client.close(),
  }
}

async function etcd3() {
  const { Etcd3 } = load('etcd3')
  const client = new Etcd3({ hosts: endpoint, grpcOptions: { 'grpc.max_receive_message_length': -1 } })
  return {
    read: async () => (await client.getAll().prefix(start).exec()).kvs.length,
    async replay() {
      let seen = 0
      const watcher = client.watch().prefix(start).startRevision('1').watcher()
      await new Promise((resolve) => watcher.on('put', () => ++seen === count && resolve(seen)))
      await watcher.cancel()
      return seen
    },
    close: () => client.close(),
  }
}

const client = await (library === 'etcd3' ? etcd3() : folkmoot())
const seconds = []
for (let left = Number(tries); left > 0; left--) {
  const began = performance.now()
  assert.equal(await (work === 'replay' ? client.replay() : client.read()), count)
  seconds.push((performance.now() - began) / 1000)
}
console.log(Math.min(...seconds))
await client.close()
