// A replica of the job, in Node: `node replica.mjs ENDPOINTS NAME`.
//
// One replica is the leader and does the job: it writes the next report number at regular intervals. Each
// write is a transaction guarded by the leadership, so the store rejects it if another replica has become
// leader.

import { setTimeout as sleep } from 'node:timers/promises'
import { Client, NotLeaderError, SessionLostError } from 'folkmoot'

const ELECTION = 'example/report/leader'
const LAST = 'example/report/last'
const [endpoints = '127.0.0.1:2379', name = 'node'] = process.argv.slice(2)
const client = await Client.connect({ endpoints })

/** Writes consecutive report numbers until the leadership is lost. */
async function job(leadership) {
  for (;;) {
    const { kv } = await client.get(LAST)
    const number = kv ? Number(`${kv.value}`.split(' ')[0]) + 1 : 1
    await leadership.txn().put(LAST, `${number} ${name} ${leadership.token}`).commit()
    console.log(`report ${number} token=${leadership.token}`)
    await sleep(200)
  }
}

for (;;) {
  let token
  const session = await client.session({ ttl: 5 })
  try {
    console.log(`waiting ${name}`)
    await session.election(ELECTION).lead(name, (leadership) => {
      token = leadership.token
      console.log(`leading token=${token}`)
      // A call times out if the process is paused meanwhile. The loss of the leadership takes precedence.
      return job(leadership).finally(() => leadership.check())
    })
  } catch (error) {
    if (!(error instanceof SessionLostError || error instanceof NotLeaderError)) throw error
    // Another replica may be the leader by now. Campaign again with a new session.
    console.log(`rejected token=${token} ${error.message} code=${error.code}`)
  } finally {
    await session.close()
  }
}
