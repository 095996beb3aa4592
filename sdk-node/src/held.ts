/** Common parts of locks, leaderships and other held resources. */

import { inspect, types } from 'node:util'
import type * as native from '../native.cjs'
import { atOnce, type CallOptions, call, checkSignal, giveBack, onAbort } from './call.js'
import * as check from './check.js'
import { errorOf, SessionLostError } from './errors.js'
import { fencedTxn, type Txn } from './kv.js'
import { rememberThrown, warn } from './log.js'

/** A fencing token: a number that grows with every holder. Tokens of the same cluster can be compared. */
export interface FencingToken {
  /** Id of the cluster. It changes after a restore from backup, when token numbers may start over. */
  clusterId: bigint
  /** The number. */
  revision: bigint
  /** Key of the holder in the store. */
  key: Buffer
  /** JSON holds the number alone. */
  toJSON(): number
  /** Lets `<` and `>` compare tokens. */
  valueOf(): number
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

function tokenOf(token: native.Token): FencingToken {
  const number = { value: () => Number(token.revision) }
  return Object.defineProperties(token, { toJSON: number, valueOf: number }) as FencingToken
}

/** Guards with a session of their own. The native layer releases them when they are garbage-collected. */
const kept = new Set<native.Held>()

/** @internal Keeps a guard until it is released. */
export function keep(held: native.Held): native.Held {
  kept.add(held)
  return held
}

/** @internal Unlocks or resigns. */
export function release(held: native.Held, options: CallOptions | undefined): Promise<boolean> {
  kept.delete(held)
  return giveBack(options, (cancel) => held.release(cancel))
}

/** @internal Ends a claim with its result, instead of a release. */
export function finish(held: native.Held, error?: string, options?: CallOptions): Promise<void> {
  return call(options, (cancel) => {
    kept.delete(held)
    return held.finish(error, cancel)
  })
}

/** @internal Makes a message a dead letter. */
export function reject(held: native.Held, reason: string, options?: CallOptions): Promise<void> {
  return call(options, (cancel) => {
    kept.delete(held)
    return held.reject(reason, cancel)
  })
}

/** @internal Validates the options of a resource that has a session of its own. */
export function acquireIn(
  value: Buffer,
  options?: WaitOptions & { ttl?: number | undefined },
): native.AcquireIn {
  return {
    value,
    ttlMs: check.maybe(options?.ttl, (ttl) => check.ttl('ttl', ttl)),
    timeoutMs: check.maybe(options?.timeoutMs, (timeout) => check.millis('timeoutMs', timeout)),
  }
}

/** Base class of locks, leaderships, ticks, partitions and messages. */
export abstract class Held implements AsyncDisposable {
  readonly #held: native.Held
  #token: FencingToken | undefined
  #lost: AbortController | undefined
  /** @internal Whether the caller has aborted `lostSignal`, rather than a loss. */
  isStopped = false

  /** @internal */
  constructor(held: native.Held) {
    this.#held = held
    held.handOver()
  }

  /** The number of the fencing token. Send it to other resources, which must then reject older tokens. */
  get token(): number {
    return this.fencingToken.valueOf()
  }
  /** The fencing token, with the cluster and the key. */
  get fencingToken(): FencingToken {
    // Only on demand: once the token is read, the lease serves no further lock (M-13).
    this.#token ??= tokenOf(this.#held.token())
    return this.#token
  }
  /** Throws if the resource was released or the session is lost. Sends no request. */
  check(): void {
    atOnce(() => this.#held.check())
  }
  /** Creates a transaction that is applied only while the resource is held. */
  txn(): Txn {
    return fencedTxn(this.#held)
  }
  /**
   * A signal that is aborted when the resource is lost, with the error as its reason. A normal release does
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

  /** Releases the resource, unless already released. Rejects if it was lost before. */
  async [Symbol.asyncDispose](): Promise<void> {
    kept.delete(this.#held)
    await call(undefined, () => this.#held.leave())
  }
  /** @internal Aborts `lostSignal`, but releases nothing. */
  stop(reason: unknown): void {
    this.isStopped = !this.lostSignal.aborted
    this.#lost?.abort(reason)
  }
}

/** @internal Runs the caller's work to its end. */
export async function perform<A, T>(work: (argument: A) => Promise<T> | T, argument: A): Promise<T> {
  const result = await work(argument)
  if (types.isGeneratorObject(result))
    throw new TypeError('work must be no generator, which would run after the release')
  return result
}

/** @internal Runs `work` and then releases `held`, even if `work` throws. Rejects at once on a loss. */
export async function during<H extends Held, T>(held: H, work: (held: H) => Promise<T> | T): Promise<T> {
  // After a stop by the caller, the resource is still held, and stays so until the work has ended.
  const isLost = () => held.lostSignal.aborted && !held.isStopped
  let done: T
  try {
    const signal = held.lostSignal
    signal.throwIfAborted()
    const lost = new Promise<never>((_, reject) => onAbort(signal, () => isLost() && reject(signal.reason)))
    done = await Promise.race([lost, perform(work, held)])
  } catch (thrown) {
    const released = held[Symbol.asyncDispose]().catch((trouble: Error) => {
      // Only warn, so that this does not mask the error thrown by `work`. A lost session is logged already.
      const isKnown = thrown === held.lostSignal.reason || trouble instanceof SessionLostError
      if (!isKnown) warn('release failed', {}, trouble)
    })
    if (!isLost()) await released
    throw thrown
  }
  await held[Symbol.asyncDispose]()
  return done
}

/** @internal Runs `work` under a leadership, and again for as long as the native layer decides so. */
export async function untilDone<H extends Held, T>(
  claims: native.Claims,
  Claim: new (held: native.Held) => H,
  work: (held: H) => Promise<T> | T,
  signal: AbortSignal | undefined,
): Promise<T> {
  check.callable('work', work)
  for (;;) {
    const claim = keep(await call({ signal }, (cancel) => claims.claim(cancel)))
    const held = new Claim(claim)
    const stop = () => held.stop(signal?.reason)
    if (signal?.aborted) stop()
    else if (signal) onAbort(signal, stop)
    let running: Promise<T> | T | undefined
    try {
      return await during(held, async () => {
        try {
          running = work(held)
          return await running
        } catch (thrown) {
          // Records the failure, so that the resignation does not look like an orderly end.
          if (!held.lostSignal.aborted) await call({}, (cancel) => claim.finish('failed', cancel))
          throw thrown
        }
      })
    } catch (thrown) {
      // After an abort, the next claim rejects with the reason of the signal.
      if (!signal?.aborted && !claim.shouldRetry(rememberThrown(inspect(thrown), thrown))) throw thrown
      // JavaScript cannot stop the work, and two runs of it must not overlap.
      await Promise.allSettled([running])
    } finally {
      signal?.removeEventListener('abort', stop)
    }
  }
}

/** @internal Runs `work` for each claim. A claim is released only after its work has ended. */
export async function forEachClaim<H extends Held>(
  claims: native.Claims,
  Claim: new (held: native.Held) => H,
  work: (held: H) => unknown,
  signal: AbortSignal | undefined,
): Promise<never> {
  const running = new Map<H, Promise<unknown>>()
  const serve = async (claim: native.Held, held: H) => {
    let error: string | undefined
    try {
      held.lostSignal.throwIfAborted()
      await perform(work, held)
    } catch (thrown) {
      // Work that has passed `signal` on is interrupted, and has not failed.
      if (signal?.aborted && [thrown, (thrown as Error)?.cause].includes(signal.reason)) held.isStopped = true
      error = rememberThrown(thrown instanceof Error ? String(thrown) : inspect(thrown), thrown)
    } finally {
      claim.workEnded()
    }
    await (held.isStopped ? release(claim, undefined) : finish(claim, error))
  }

  // An abort doesn't cancel the pending claim, which may just have won a tick. The drain ends it instead (J-11).
  let drained: Promise<unknown> | undefined
  const drain = () => {
    drained ??= Promise.allSettled([claims.drain()])
    return drained
  }
  if (signal !== undefined) {
    checkSignal(signal)
    onAbort(signal, drain)
  }

  try {
    for (;;) {
      signal?.throwIfAborted()
      const claim = keep(await call(undefined, () => claims.claim()))
      const held = new Claim(claim)
      // A release fails only when the session has ended, which the next claim handles.
      const ended = Promise.allSettled([serve(claim, held)]).then(() => running.delete(held))
      running.set(held, ended)
    }
  } catch (thrown) {
    const reason = signal?.aborted ? signal.reason : thrown
    signal?.removeEventListener('abort', drain)
    await drain()
    for (const held of running.keys()) if (!held.isStopped) held.stop(reason)
    await Promise.all(running.values())
    // After an error, the keys expire with their lease.
    await claims.leave().catch(() => {})
    throw reason
  }
}
