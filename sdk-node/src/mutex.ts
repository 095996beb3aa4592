/** Locks. */

import type * as native from '../native.cjs'
import { atOnce, type CallOptions, call, giveBack } from './call.js'
import type { Bytes } from './check.js'
import * as check from './check.js'
import { during, Held, type WaitOptions } from './held.js'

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
    check.known('options of lock', options, ['timeoutMs', 'signal'])
    const timeout = check.maybe(options?.timeoutMs, (timeout) => check.millis('timeoutMs', timeout))
    return new LockGuard(await call(options, (cancel) => this.#native.lock(timeout, cancel)), this.name)
  }
  /** Acquires the lock if it has no holder and no waiters, and otherwise rejects with `WOULD_BLOCK`. */
  async tryLock(options?: CallOptions): Promise<LockGuard> {
    return new LockGuard(await call(options, (cancel) => this.#native.tryLock(cancel)), this.name)
  }
  /** Returns the holder and the waiters, in the order of the queue. */
  contenders(options?: CallOptions): Promise<Contender[]> {
    return call(options, (cancel) => this.#native.contenders(cancel))
  }
  /**
   * Runs `work` while the lock is held, and then releases it, even if `work` throws. Rejects with `NOT_HELD`
   * or `SESSION_LOST` if the lock was lost meanwhile. An error thrown by `work` takes precedence.
   */
  async withLock<T>(work: (guard: LockGuard) => Promise<T> | T, options?: WaitOptions): Promise<T> {
    check.callable('work', work)
    return during(await this.lock(options), work)
  }
}

/** A held lock. Release it with `await using` or {@link LockGuard.unlock}. */
export class LockGuard extends Held {
  readonly #native: native.Guard

  /** @internal */
  constructor(guard: native.Guard, name: string) {
    super(guard, name, 'NOT_HELD')
    this.#native = guard
  }
  /**
   * Releases the lock, and returns whether it was still held. If the store does not respond, the call keeps waiting
   * until the session ends. If the call is cancelled, the lock is released in the background.
   */
  unlock(options?: CallOptions): Promise<boolean> {
    return giveBack(options, (cancel) => {
      this.over()
      return this.#native.unlock(cancel)
    })
  }
  /** Keeps the lock until the session ends, even if this object is garbage-collected. */
  detach(): void {
    this.over()
    atOnce(() => this.#native.detach())
  }
  /** @internal */
  protected leave(): Promise<boolean> {
    return this.unlock()
  }
}
