/** Common parts of locks and leaderships. */

import type * as native from '../native.cjs'
import { atOnce, type CallOptions, warn } from './call.js'
import { errorOf, errorWith, SessionLostError } from './errors.js'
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

/** Terms for error messages. */
const TERMS = {
  NOT_HELD: { what: 'lock', released: 'released' },
  NOT_LEADER: { what: 'leadership', released: 'resigned' },
} as const

interface Forgettable {
  readonly name: string
  readonly lostCode: keyof typeof TERMS
  /** Set when `lostSignal` is first used. */
  lost?: AbortController
}

const abandoned = new FinalizationRegistry<Forgettable>(({ name, lostCode, lost }) => {
  const { what, released } = TERMS[lostCode]
  const advice = `keep a reference until it is ${released}`
  const text = `${what} was garbage-collected while held, releasing it now; ${advice} name=${name}`
  warn(text, 'FOLKMOOT_ABANDONED')
  lost?.abort(errorWith(lostCode, text))
})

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

interface NativeHeld {
  token(): FencingToken
  check(): void
  commit(txn: native.TxnIn, cancel?: number | undefined | null): Promise<native.TxnOut>
  onLost(callback: (text: string) => void): void
}

/** Base class of held locks and leaderships. */
export abstract class Held implements AsyncDisposable {
  readonly #held: NativeHeld
  readonly #token: FencingToken
  readonly #forgettable: Forgettable
  #over = false

  /** @internal */
  constructor(held: NativeHeld, name: string, lostCode: 'NOT_HELD' | 'NOT_LEADER') {
    this.#held = held
    this.#token = held.token()
    this.#forgettable = { name, lostCode }
    abandoned.register(this, this.#forgettable, this)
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
   * not abort it. Keep a reference to this object while you use the signal: if the object is garbage-collected, it is
   * released and the signal aborted.
   */
  get lostSignal(): AbortSignal {
    const known = this.#forgettable.lost
    if (known !== undefined) return known.signal
    const lost = new AbortController()
    this.#forgettable.lost = lost
    abortIfLost(lost, this)
    atOnce(() => this.#held.onLost(aborting(lost)))
    return lost.signal
  }
  /** @internal Called when the holder releases or detaches the lock or leadership. */
  protected over(): void {
    this.#over = true
    abandoned.unregister(this)
  }
  /** @internal Releases the lock or leadership, and returns whether it was still held. */
  protected abstract leave(): Promise<boolean>

  /** Releases the lock or leadership, unless already released. Rejects if it was lost before. */
  async [Symbol.asyncDispose](): Promise<void> {
    if (this.#over || (await this.leave())) return
    const { name, lostCode } = this.#forgettable
    const { what, released } = TERMS[lostCode]
    throw errorWith(lostCode, `${what} was lost before it was ${released} name=${name} token=${this.token}`)
  }
}

/** @internal Runs `work` and then releases `held`, even if `work` throws. */
export async function during<H extends Held, T>(held: H, work: (held: H) => Promise<T> | T): Promise<T> {
  let done: T
  try {
    done = await work(held)
  } catch (thrown) {
    try {
      await held[Symbol.asyncDispose]()
    } catch (trouble) {
      // Only warn, so that this does not mask the error thrown by `work`.
      warn(`release failed: ${(trouble as Error).message}`)
    }
    throw thrown
  }
  await held[Symbol.asyncDispose]()
  return done
}
