/** @internal Waits that end with a signal or a timeout. */

import { setTimeout as sleep } from 'node:timers/promises'
import { onAbort } from './call.js'

/** Node fires a timer with a longer delay immediately. */
export const TIMER_MAX_MS = 2 ** 31 - 1

/** Waits for a call, and treats its cancellation by `signal` as a normal end. */
export async function ignoreAbort(pending: Promise<unknown> | undefined, signal: AbortSignal): Promise<void> {
  try {
    await pending
  } catch (thrown) {
    if (!signal.aborted || thrown !== signal.reason) throw thrown
  }
}

/** Waits for `delayMs`, or until `signal` is aborted. */
export function pause(delayMs: number, signal: AbortSignal): Promise<void> {
  return sleep(delayMs, undefined, { signal }).catch(() => {})
}

export function whenAborted(signal: AbortSignal | undefined): Promise<void> {
  return new Promise((resolve) => {
    if (signal?.aborted) resolve()
    else if (signal) onAbort(signal, resolve)
  })
}

export async function endsWithin(pending: Promise<unknown>, timeoutMs: number): Promise<boolean> {
  const timer = new AbortController()
  const timeout = sleep(Math.min(timeoutMs, TIMER_MAX_MS), false, { signal: timer.signal })
  return Promise.race([pending.then(() => true), timeout]).finally(() => timer.abort())
}
