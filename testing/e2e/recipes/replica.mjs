// As replica.py, in Node. Its work writes once more after a loss, so that only the fence stops it.
// A further argument selects a deliberate bug: `unfenced` or `forgetful`.

import { setTimeout as sleep } from 'node:timers/promises'
import { Client } from '../../../sdk-node/dist/index.mjs'

const [endpoints, recipe, name, bug] = process.argv.slice(2)
const client = await Client.connect({ endpoints, requestTimeoutMs: 60_000 })
const stop = new AbortController()
const options = { ttl: 5, signal: stop.signal }
process.on('SIGTERM', () => stop.abort())

function write(held, key) {
  return (bug === 'unfenced' ? client : held).txn().put(`test/work/${key}`, `${held.token} ${name}`).commit()
}

async function run(tick) {
  console.log('running')
  await sleep(30)
  await write(tick, tick.timeMs)
}

async function own(partition) {
  await write(partition, partition.index)
  while (!partition.lostSignal.aborted) {
    await sleep(2000, undefined, { signal: partition.lostSignal }).catch(() => {})
    await write(partition, partition.index)
  }
}

try {
  const repeat = bug !== 'forgetful'
  if (recipe === 'job') await client.every('test/job', '100ms', run, { ...options, missed: 'all', repeat })
  else await client.shards('test/shards', 256, own, options)
} catch (error) {
  if (!stop.signal.aborted) throw error
} finally {
  await client.close()
}
