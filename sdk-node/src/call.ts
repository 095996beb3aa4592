/** @internal Calls of the native layer. */

import { setMaxListeners } from 'node:events'
import { cancelDrop, cancelFire, cancelNew } from '../native.cjs'
import { translated } from './errors.js'
import { allWithJson } from './json.js'
import { inTrace } from './tracing.js'

/** Options of all calls that wait. */
export interface CallOptions {
  /** Cancels the call, which then rejects with the signal's reason. A write may or may not be applied. */
  signal?: AbortSignal | undefined
}

/** @internal */
export async function call<T>(
  options: CallOptions | undefined,
  native: (cancel: number | undefined) => Promise<T>,
): Promise<T> {
  const signal = options?.signal
  if (signal === undefined) {
    try {
      return allWithJson(await inTrace(() => native(undefined)))
    } catch (thrown) {
      throw translated(thrown)
    }
  }
  checkSignal(signal)
  const cancel = cancelNew()
  const abort = () => cancelFire(cancel)
  onAbort(signal, abort)
  try {
    return allWithJson(await inTrace(() => native(cancel)))
  } catch (thrown) {
    if (signal.aborted) throw signal.reason
    throw translated(thrown)
  } finally {
    signal.removeEventListener('abort', abort)
    cancelDrop(cancel)
  }
}

/**
 * @internal Like {@link call}, for calls that release something. If the signal is already aborted, the
 * release still runs in the background: a caller whose time is up must not keep a lock.
 */
export function giveBack<T>(
  options: CallOptions | undefined,
  native: (cancel: number | undefined) => Promise<T>,
): Promise<T> {
  // Ignore the result of this background release: the call below rejects with the signal's reason.
  if (options?.signal?.aborted) call(undefined, native).catch(() => {})
  return call(options, native)
}

/** @internal Like {@link call}, for synchronous calls. */
export function atOnce<T>(native: () => T): T {
  try {
    return allWithJson(native())
  } catch (thrown) {
    throw translated(thrown)
  }
}

/** @internal Throws if the argument is not a signal, or is already aborted. */
export function checkSignal(signal: AbortSignal): void {
  if (!(signal instanceof AbortSignal))
    throw new TypeError(`signal must be an AbortSignal; got ${kind(signal)}`)
  signal.throwIfAborted()
}

/** @internal Adds an abort listener. Turns off Node's leak warning, because many calls may share a signal. */
export function onAbort(signal: AbortSignal, abort: () => void): void {
  setMaxListeners(0, signal)
  signal.addEventListener('abort', abort, { once: true })
}

/** @internal Returns the type of a value, for error messages. */
export function kind(value: unknown): string {
  if (value === null) return 'null'
  if (Array.isArray(value)) return 'an array'
  return typeof value === 'object' ? (value.constructor?.name ?? 'an object') : typeof value
}
