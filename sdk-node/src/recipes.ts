/** Ticks, partitions, messages, views and transactional memory. */

import type * as native from '../native.cjs'
import { atOnce, type CallOptions, call } from './call.js'
import type { Bytes, Int64 } from './check.js'
import * as check from './check.js'
import { finish, Held, reject, release, type WaitOptions } from './held.js'
import { withJson } from './json.js'
import type { KeyValue } from './kv.js'
import { firstKeyValue, keyValues } from './packed.js'

/** Options of calls that claim work. */
export interface ClaimOptions extends CallOptions {
  /** Seconds that a claim survives without contact with the store; 15 by default, at least 5. */
  ttl?: number | undefined
}

/** Policy for ticks that could not run in time: run the latest one, run all in order, or run none. */
export type MissedTicks = 'latest' | 'all' | 'skip'

/** Options of a job. */
export interface JobOptions extends ClaimOptions {
  /** Time zone of a cron expression, such as `Europe/Berlin`; UTC by default. */
  timeZone?: string | undefined
  /** `latest` by default. */
  missed?: MissedTicks | undefined
  /** Runs a tick again if its runner died, or if it failed in an outage. */
  repeat?: boolean | undefined
  /** Milliseconds after which `lostSignal` of a run is aborted, and the run is recorded as failed. */
  timeLimitMs?: number | undefined
  /** Milliseconds for which a running tick may continue after `signal`; none by default. */
  graceMs?: number | undefined
  /** How often a failed tick runs again; never by default. Later ticks wait for these retries. */
  retries?: number | undefined
  /** Milliseconds before the first retry; 1000 by default. Doubles with each attempt, up to 5 minutes. */
  retryDelayMs?: number | undefined
}

/** Options of a receiver or consumer. */
export interface ReceiveOptions extends ClaimOptions {
  /** Milliseconds until a failed message returns; 1000 by default. Doubles with each attempt, up to 5 minutes. */
  retryDelayMs?: number | undefined
  /** Failed attempts after which a message becomes a dead letter; 25 by default. */
  maxAttempts?: number | undefined
}

/** Options of a consumer. */
export interface ConsumeOptions extends ReceiveOptions {
  /** Milliseconds after which `lostSignal` of a message is aborted, and the attempt has failed. */
  timeLimitMs?: number | undefined
  /** Milliseconds for which the work may continue after `signal`; 10,000 by default. */
  graceMs?: number | undefined
}

/** @internal */
export function receiveIn(options: (ConsumeOptions & WaitOptions) | undefined): native.ReceiveIn {
  return {
    ttlMs: check.maybe(options?.ttl, (ttl) => check.ttl('ttl', ttl)),
    timeoutMs: check.maybe(options?.timeoutMs, (time) => check.millis('timeoutMs', time)),
    retryDelayMs: check.maybe(options?.retryDelayMs, (time) => check.millis('retryDelayMs', time)),
    maxAttempts: check.maybe(options?.maxAttempts, (count) => check.u32('maxAttempts', count)),
    timeLimitMs: check.maybe(options?.timeLimitMs, (time) => check.millis('timeLimitMs', time)),
    graceMs: check.maybe(options?.graceMs, (time) => check.millis('graceMs', time)),
  }
}

/** The state of a run. `interrupted`: the runner died, lost its claim or was cancelled. */
export type RunState = 'running' | 'succeeded' | 'failed' | 'interrupted'

/** One run of a job. Times are in milliseconds since 1970. */
export interface JobRun {
  /** The scheduled time. */
  tickMs: number
  /** Number of the attempt at this tick, from 1. */
  attempt: number
  /** The process that claimed the tick. */
  runner: string
  state: RunState
  /** Text of the error, if the run failed. */
  error?: string | undefined
  startedMs: number
  endedMs?: number | undefined
  /** Number of ticks that were skipped just before this run. */
  skipped: number
}

/** The claim on one tick of a job. It is held until the work ends. */
export class Tick extends Held {
  /** The scheduled time, in milliseconds since 1970. */
  readonly timeMs: number
  /** The number of this attempt at the tick, from 1. */
  readonly attempt: number

  /** @internal */
  constructor(held: native.Held) {
    super(held)
    const { timeMs, attempt } = held.info()
    this.timeMs = timeMs
    this.attempt = attempt
  }
}

/** An owned partition. When it must move, `lostSignal` is aborted, but `txn()` works until the work ends. */
export class Partition extends Held {
  /** The number of the partition, from 0. */
  readonly index: number

  /** @internal */
  constructor(held: native.Held) {
    super(held)
    this.index = held.info().index
  }
}

/** A received message. If `await using` ends without {@link Message.ack}, it is delivered again. */
export class Message extends Held {
  readonly #native: native.Held
  /** The id that `enqueue` has returned. */
  readonly id: string
  /** The content of the message. */
  readonly value: Buffer
  /** The number of this delivery, from 1. */
  readonly attempt: number

  /** @internal */
  constructor(held: native.Held) {
    super(held)
    const { id, value, attempt } = held.info()
    this.#native = held
    this.id = id
    this.value = value
    this.attempt = attempt
  }
  /** Removes the message from the queue. Rejects with `NOT_HELD` after a loss. */
  ack(options?: CallOptions): Promise<void> {
    return finish(this.#native, undefined, options)
  }
  /** Makes the message a dead letter at once, with `reason` as its error. Fails as {@link Message.ack} does. */
  async reject(reason: string, options?: CallOptions): Promise<void> {
    await reject(this.#native, check.text('reason', reason), options)
  }
  /** Gives the message back for another delivery, and returns whether it was still held. */
  release(options?: CallOptions): Promise<boolean> {
    return release(this.#native, options)
  }
}

/** All keys of a view at one revision. */
export interface ViewSnapshot {
  revision: bigint
  /** Whether the store is unreachable, so that the keys may be outdated. */
  stale: boolean
  /** The keys and values, in the order of the keys. */
  kvs: KeyValue[]
}

/** A local copy of a prefix, which follows the store until it is closed. It does not keep the process alive. */
export class View implements Disposable {
  readonly #native: native.View

  /** @internal */
  constructor(view: native.View) {
    this.#native = view
  }
  /** Returns one key, or `undefined`. The key includes the prefix. Sends no request. */
  get(key: Bytes): KeyValue | undefined {
    return firstKeyValue(atOnce(() => this.#native.get(check.bytes('key', key))))
  }
  /** Returns all keys at one revision. Sends no request. */
  snapshot(): ViewSnapshot {
    const { revision, stale, kvs } = atOnce(() => this.#native.snapshot())
    return withJson({ revision, stale, kvs: keyValues(kvs) })
  }
  /** Waits until the view has reached a revision, such as that of a write. */
  async waitFor(revision: Int64, options?: WaitOptions): Promise<void> {
    const timeout = check.maybe(options?.timeoutMs, (time) => check.millis('timeoutMs', time))
    await call(options, (cancel) => this.#native.waitFor(check.int64('revision', revision), timeout, cancel))
  }
  /** Stops following the store. */
  close(): void {
    this.#native.stop()
  }
  [Symbol.dispose](): void {
    this.close()
  }
}

/** The transaction of `client.stm`. It reads one snapshot, and its own writes. */
export class Stm {
  readonly #native: native.Stm
  readonly #options: CallOptions | undefined

  /** @internal */
  constructor(stm: native.Stm, options: CallOptions | undefined) {
    this.#native = stm
    this.#options = options
  }
  /** Returns the value of a key, or `undefined`. The signal of `client.stm` cancels the read. */
  async get(key: Bytes): Promise<Buffer | undefined> {
    const checked = check.bytes('key', key)
    return (await call(this.#options, (cancel) => this.#native.get(checked, cancel))) ?? undefined
  }
  /** Sets the value of a key at the commit. */
  put(key: Bytes, value: Bytes): void {
    atOnce(() => this.#native.put(check.bytes('key', key), check.bytes('value', value)))
  }
  /** Deletes a key at the commit. */
  delete(key: Bytes): void {
    atOnce(() => this.#native.delete(check.bytes('key', key)))
  }
}
