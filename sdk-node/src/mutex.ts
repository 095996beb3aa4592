/** Locks. */

import { AsyncLocalStorage } from 'node:async_hooks'
import type * as native from '../native.cjs'
import { atOnce, type CallOptions, call } from './call.js'
import type { Bytes } from './check.js'
import * as check from './check.js'
import { during, Held, release, type WaitOptions } from './held.js'
import { tracing } from './tracing.js'

/** The ids of the enclosing `withLock` calls, by the name of their lock. */
const callers = new AsyncLocalStorage<ReadonlyMap<string, { id: number }>>()
let lastCaller = 0

/** Options of a lock. */
export interface MutexOptions {
  /** Text that is shown to other clients that list the contenders. */
  owner?: Bytes | undefined
  /**
   * Extra time, in milliseconds, to wait for the lock after the previous holder has lost its session. This lets that
   * holder finish work that no fencing token protects.
   */
  lockDelayMs?: number | undefined
}

/** Options of a lock that has a session of its own. */
export interface LockOptions extends WaitOptions {
  /** Seconds that the lock survives without contact with the store; 15 by default, at least 5. */
  ttl?: number | undefined
  /** Text that is shown to other clients that list the contenders. */
  owner?: Bytes | undefined
}

/** The holder of a lock, or a waiter. */
export interface Contender {
  key: Buffer
  /** The text that the contender passed as `owner`. */
  owner: Buffer
  /** The lease of its session. */
  lease: bigint
  /** Position in the queue; for the holder, the fencing token. */
  revision: bigint
}

/** A distributed lock, identified by its name. Waiters get it in the order of their requests. */
export class Mutex {
  readonly #native: native.Mutex
  /** The name of the lock. */
  readonly name: string

  /** @internal */
  constructor(mutex: native.Mutex, name: string) {
    this.#native = mutex
    this.name = name
  }

  /** Acquires the lock. A call that is cancelled or times out leaves no key in the queue. */
  async lock(options?: WaitOptions): Promise<LockGuard> {
    const caller = callerOf(this.name)
    check.known('options of lock', options, ['timeoutMs', 'signal'])
    const timeout = check.maybe(options?.timeoutMs, (timeout) => check.millis('timeoutMs', timeout))
    const wait = () => call(options, (cancel) => this.#native.lock(timeout, caller, cancel))
    return new LockGuard(await tracing.spans.lockWait(this.name, 'lock', wait))
  }
  /** Acquires the lock if it has no holder and no waiters, and otherwise rejects with `WOULD_BLOCK`. */
  async tryLock(options?: CallOptions): Promise<LockGuard> {
    return new LockGuard(await call(options, (cancel) => this.#native.tryLock(cancel)))
  }
  /** Returns the holder and the waiters, in the order of the queue. */
  contenders(options?: CallOptions): Promise<Contender[]> {
    return call(options, (cancel) => this.#native.contenders(cancel))
  }
  /**
   * Runs `work` while the lock is held, and then releases it, even if `work` throws. Rejects with `NOT_HELD`
   * or `SESSION_LOST` as soon as the lock is lost. JavaScript cannot stop `work`, so pass
   * `lostSignal` to all that it awaits.
   */
  async withLock<T>(work: (guard: LockGuard) => Promise<T> | T, options?: WaitOptions): Promise<T> {
    return scoped(this.name, () => this.lock(options), work)
  }
}

/** @internal Returns the id of the enclosing `withLock` call for this lock, or 0. */
export function callerOf(name: string): number {
  return callers.getStore()?.get(name)?.id ?? 0
}

/** @internal Implements `withLock`. */
export async function scoped<T>(
  name: string,
  lock: () => Promise<LockGuard>,
  work: (guard: LockGuard) => Promise<T> | T,
): Promise<T> {
  check.callable('work', work)
  const caller = { id: callerOf(name) || ++lastCaller }
  try {
    const scope = new Map(callers.getStore()).set(name, caller)
    return await callers.run(scope, async () => during(await lock(), work))
  } finally {
    // Timers that the work has started inherit its context, but not its lock.
    caller.id = 0
  }
}

/** A held lock. Release it with `await using` or {@link LockGuard.unlock}. */
export class LockGuard extends Held {
  readonly #native: native.Held

  /** @internal */
  constructor(guard: native.Held) {
    super(guard)
    this.#native = guard
  }
  /**
   * Releases the lock, and returns whether it was still held. If the store does not respond, the call keeps waiting
   * until the session ends. If the call is cancelled, the lock is released in the background.
   */
  unlock(options?: CallOptions): Promise<boolean> {
    return release(this.#native, options)
  }
  /** Keeps the lock until the session ends, without a warning if this object is dropped. */
  detach(): void {
    atOnce(() => this.#native.detach())
  }
}
