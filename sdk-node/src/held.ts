/** Common parts of locks and leaderships. */

import type * as native from '../native.cjs'
import { atOnce, type CallOptions, call, onAbort, warn } from './call.js'
import { errorOf, SessionLostError } from './errors.js'
import { fencedTxn, type Txn } from './kv.js'

/** A fencing token: a number that grows with every holder. Tokens of the same cluster can be compared. */
export interface FencingToken {
  /** Id of the cluster. It changes after a restore from backup, when token numbers may start over. */
  clusterId: bigint
  /** The number. */
  revision: bigint
  /** Key of the holder in the store. */
  key: Buffer
}

/** Options of calls that wait for a lock or a leadership. */
export interface WaitOptions extends CallOptions {
  /** Timeout in milliseconds, after which the call rejects with `DEADLINE_EXCEEDED`. */
  timeoutMs?: number | undefined
}

/** @internal Aborts `lost` at once if the session is already lost, without waiting for the event loop. */
export function abortIfLost(lost: AbortController, held: { check(): void }): void {
  try {
    held.check()
  } catch (thrown) {
    if (thrown instanceof SessionLostError) lost.abort(thrown)
  }
}

/** Defined outside `Held`, because a closure created in a method would keep the guard alive. */
const aborting = (lost: AbortController) => (text: string) => {
  lost.abort(errorOf(text))
}

/** Base class of held locks and leaderships. */
export abstract class Held implements AsyncDisposable {
  readonly #held: native.Held
  readonly #token: FencingToken
  #lost: AbortController | undefined

  /** @internal */
  constructor(held: native.Held) {
    this.#held = held
    this.#token = held.token()
    held.handOver()
  }

  /** The number of the fencing token. Send it to other resources, which must then reject older tokens. */
  get token(): bigint {
    return this.#token.revision
  }
  /** The fencing token, with the cluster and the key. */
  get fencingToken(): FencingToken {
    return this.#token
  }
  /** Throws if the lock or leadership was released or the session is lost. Sends no request. */
  check(): void {
    atOnce(() => this.#held.check())
  }
  /** Creates a transaction that is applied only while the lock or leadership is held. */
  txn(): Txn {
    return fencedTxn(this.#held)
  }
  /**
   * A signal that is aborted when the lock or leadership is lost, with the error as its reason. A normal release does
   * not abort it.
   */
  get lostSignal(): AbortSignal {
    const known = this.#lost
    if (known !== undefined) return known.signal
    const lost = new AbortController()
    this.#lost = lost
    abortIfLost(lost, this)
    atOnce(() => this.#held.onLost(aborting(lost)))
    return lost.signal
  }

  /** Releases the lock or leadership, unless already released. Rejects if it was lost before. */
  async [Symbol.asyncDispose](): Promise<void> {
    await call(undefined, () => this.#held.leave())
  }
}

/** @internal Runs `work` and then releases `held`, even if `work` throws. Rejects at once on a loss. */
export async function during<H extends Held, T>(held: H, work: (held: H) => Promise<T> | T): Promise<T> {
  let done: T
  try {
    const signal = held.lostSignal
    signal.throwIfAborted()
    const lost = new Promise<never>((_, reject) => onAbort(signal, () => reject(signal.reason)))
    done = await Promise.race([lost, (async () => work(held))()])
  } catch (thrown) {
    const released = held[Symbol.asyncDispose]().catch((trouble: Error) => {
      // Only warn, so that this does not mask the error thrown by `work`.
      if (thrown !== held.lostSignal.reason) warn(`release failed: ${trouble.message}`)
    })
    if (!held.lostSignal.aborted) await released
    throw thrown
  }
  await held[Symbol.asyncDispose]()
  return done
}
