// As sharer.py, in Node.

import { setTimeout as sleep } from 'node:timers/promises'
import { Client } from '../../../sdk-node/dist/index.mjs'

const [endpoints, name] = process.argv.slice(2)
const client = await Client.connect({ endpoints })
const stop = new AbortController()
const options = { ttl: 5, signal: stop.signal }
process.on('SIGTERM', () => stop.abort())

async function work(held, subject, steps = Infinity) {
  for (let step = 0; step < steps && !stop.signal.aborted; step++) {
    const timeMs = Date.now()
    held.lostSignal.throwIfAborted()
    held.check()
    console.log(`step ${subject} ${held.token} ${timeMs}`)
    await held.txn().put(`test/work/${subject}`, `${held.token} ${name}`).commit()
    await sleep(100)
  }
}

function unlessStopped(error) {
  if (!stop.signal.aborted) throw error
}

const recipes = [
  client.lead('test/0/election', (held) => work(held, '0/election'), options),
  client.every('test/0/job', '200ms', (held) => work(held, '0/job/runner', 5), options),
  client.shards('test/0/group', 4, (held) => work(held, `0/group/partitions/${held.index}`), options),
]
await Promise.all(recipes.map((recipe) => recipe.catch(unlessStopped)))
await client.close()
