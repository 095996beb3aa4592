/** Elections. */

import * as native from '../native.cjs'
import { type CallOptions, call } from './call.js'
import type { Bytes } from './check.js'
import * as check from './check.js'
import { during, Held, release, type WaitOptions } from './held.js'
import type { RegisterOptions } from './registry.js'
import { opened, type Stream, type StreamOptions } from './stream.js'

/** The leader of an election. */
export interface Leader {
  key: Buffer
  /** The value that the leader published. */
  value: Buffer
  /** The fencing token of the leader. */
  token: number
  /** Revision at which the value was published. */
  revision: bigint
}

/** Options of a leadership that has a session of its own. `signal` also aborts the work's `lostSignal`. */
export interface LeadOptions extends WaitOptions {
  /** Seconds that the leadership survives without contact with the store; 15 by default, at least 5. */
  ttl?: number | undefined
  /** Value that is published during the leadership; `instance:pid` by default. */
  value?: Bytes | undefined
  /**
   * Runs every 5 s during the leadership. After three failures in a row, the leader resigns. It campaigns again once
   * its work has ended and the check has passed twice. `true`, `up`, `degraded` and `starting` pass. An error, a
   * result that takes longer than 3 s, and a blocked event loop all fail.
   */
  healthCheck?: RegisterOptions['healthCheck']
}

/** @internal Shows the native layer that the event loop is not blocked. */
export function answerPing(request: number): void {
  native.answerProbe(request, 'up', '')
}

/** A change of the leader. */
export type LeaderEvent =
  | { type: 'elected'; leader: Leader; revision: bigint }
  | { type: 'updated'; leader: Leader; revision: bigint }
  | { type: 'vacant'; leader: undefined; revision: bigint }

/** @internal */
export function leaderEvent(out: native.LeaderEvent): LeaderEvent {
  const { kind, leader, revision } = out
  if (leader === undefined || leader === null) return { type: 'vacant', leader: undefined, revision }
  return { type: kind === 'updated' ? 'updated' : 'elected', leader, revision }
}

/** An election of one leader among several candidates, identified by its name. */
export class Election {
  readonly #native: native.Election
  /** The name of the election. */
  readonly name: string

  /** @internal */
  constructor(election: native.Election, name: string) {
    this.#native = election
    this.name = name
  }

  /** Waits to be elected. `value` is published during the leadership. Cancellation ends the candidacy. */
  async campaign(value: Bytes, options?: WaitOptions): Promise<Leadership> {
    check.known('options of campaign', options, ['timeoutMs', 'signal'])
    const proclaimed = check.bytes('value', value)
    const timeout = check.maybe(options?.timeoutMs, (timeout) => check.millis('timeoutMs', timeout))
    const won = await call(options, (cancel) =>
      this.#native.campaign(proclaimed, answerPing, timeout, cancel),
    )
    return new Leadership(won)
  }
  /** Returns the current leader; `undefined` if there is none. */
  async leader(options?: CallOptions): Promise<Leader | undefined> {
    return (await call(options, (cancel) => this.#native.leader(cancel))) ?? undefined
  }
  /** Observes the election. Reports the current leader (or that there is none), then each change. */
  observe(options?: StreamOptions): Promise<Stream<LeaderEvent>> {
    return opened(options, (cancel) => this.#native.observe(cancel), leaderEvent)
  }
  /**
   * Runs `work` while this process is the leader, and then resigns, even if `work` throws. Rejects with
   * `NOT_LEADER` or `SESSION_LOST` as soon as the leadership is lost. JavaScript cannot stop `work`, so pass
   * `lostSignal` to all that it awaits.
   */
  async lead<T>(
    value: Bytes,
    work: (leadership: Leadership) => Promise<T> | T,
    options?: WaitOptions,
  ): Promise<T> {
    check.callable('work', work)
    return during(await this.campaign(value, options), work)
  }
}

/** A held leadership. Resign with `await using` or {@link Leadership.resign}. */
export class Leadership extends Held {
  readonly #native: native.Held

  /** @internal */
  constructor(leadership: native.Held) {
    super(leadership)
    this.#native = leadership
  }
  /** Changes the published value, without losing the leadership. */
  async proclaim(value: Bytes, options?: CallOptions): Promise<void> {
    const proclaimed = check.bytes('value', value)
    await call(options, (cancel) => this.#native.proclaim(proclaimed, cancel))
  }
  /**
   * Resigns, and returns whether the leadership was still held. If the call is cancelled, the resignation
   * continues in the background.
   */
  resign(options?: CallOptions): Promise<boolean> {
    return release(this.#native, options)
  }
}
