/** @internal Ticks and leaderships for an application's tests. They hold nothing in the store. */

import type * as native from '../native.cjs'
import type { Client } from './client.js'
import type { Held } from './held.js'

/** Returns a claim that is held until `lostSignal` is aborted. Its `txn()` is a plain transaction of the client. */
export function standIn<H extends Held>(
  Claim: new (held: native.Held) => H,
  info: Partial<native.ClaimInfo>,
  lostSignal: AbortSignal,
  client: () => Client,
): H {
  const held: Partial<native.Held> = {
    handOver() {},
    info: () => info as native.ClaimInfo,
    token: () => ({ clusterId: 0n, revision: 1n, key: Buffer.alloc(0) }),
    proclaim: async () => undefined,
    release: async () => !lostSignal.aborted,
    leave: async () => undefined,
  }
  return Object.defineProperties(new Claim(held as native.Held), {
    lostSignal: { value: lostSignal },
    check: { value: () => lostSignal.throwIfAborted() },
    txn: { value: () => client().txn() },
  })
}
