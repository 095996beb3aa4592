// A teller, in Node: `node teller.mjs ENDPOINTS`. It moves random amounts between five accounts.

import { randomInt } from 'node:crypto'
import { Client } from 'folkmoot'

const account = (number) => `example/bank/${number % 5}`
const client = await Client.connect({ endpoints: process.argv[2] })

/** Moves the amount if the source has it. The body runs again after a conflict, so it has no other effect. */
function transfer(source, target, amount) {
  return client.stm(async (tx) => {
    const balance = Number((await tx.get(source)) ?? 0)
    if (balance < amount) return false
    tx.put(source, `${balance - amount}`)
    tx.put(target, `${Number((await tx.get(target)) ?? 0) + amount}`)
    return true
  })
}

let moved = 0
for (;;) {
  const source = randomInt(5)
  try {
    const done = await transfer(account(source), account(source + randomInt(1, 5)), randomInt(1, 101))
    if (done && ++moved % 10 === 0) console.log(`${moved} transfers`)
  } catch (error) {
    if (!['AMBIGUOUS', 'UNAVAILABLE', 'DEADLINE_EXCEEDED'].includes(error.code)) throw error
    // The store has applied both writes or neither.
    console.log(`not confirmed: ${error.message}`)
  }
}
