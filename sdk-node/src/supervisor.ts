/** @internal What the program that started this process asks of it: when to stop, how quickly, and how to exit. */

import cluster from 'node:cluster'
import { readFileSync } from 'node:fs'
import { basename } from 'node:path'
import { isatty } from 'node:tty'
import { warn } from './log.js'
import { endsWithin } from './waits.js'

const PM2_KILL_TIMEOUT_DEFAULT_MS = 1600
/** Time for the application's own cleanup, in the `kill_timeout` that the warning suggests. */
const CLEANUP_MS = 5000
/** Time in which a cluster worker that has just started to listen registers. */
const SUCCESSOR_TIMEOUT_MS = 2000
/** Part of the waiting time that may go to a successor. The rest is for the drain, in case none arrives. */
const SUCCESSOR_SHARE = 0.75
/** One request to stop can arrive twice: from the terminal, and from a wrapper such as npm that forwards it. */
const REPEATED_SIGNAL_MS = 1000
const PARENT_CHECK_INTERVAL_MS = 200
const DISCONNECT_TIMEOUT_MS = 1000

/** The limits of the waits in a shutdown, in milliseconds. */
export interface StopPlan {
  /** For the worker that replaces this one. */
  successorMs: number
  /** The drain ends this long after the stop, at the latest. */
  totalMs: number
}

function isUnderPm2(): boolean {
  return process.env['pm_id'] !== undefined
}

/** Returns how long the supervisor waits before it kills this process, if it says so. PM2 exports its options. */
function killTimeoutMs(): number {
  if (!isUnderPm2()) return Number.POSITIVE_INFINITY
  const { kill_timeout, PM2_KILL_TIMEOUT } = process.env
  return Number(kill_timeout) || Number(PM2_KILL_TIMEOUT) || PM2_KILL_TIMEOUT_DEFAULT_MS
}

/** Returns how long a shutdown may wait, so that requests and the application's cleanup get the rest. */
function waitingTimeMs(graceMs: number): number {
  const timeoutMs = killTimeoutMs()
  return Math.floor(Math.max(timeoutMs - graceMs, timeoutMs / 3))
}

/** Plans a shutdown that begins now. */
export function planStop(drainMs: number, graceMs: number): StopPlan {
  const totalMs = waitingTimeMs(graceMs)
  if (!cluster.isWorker) return { successorMs: 0, totalMs }

  // Node's own primary doesn't say whether it replaces a worker.
  const pidFile = process.env['exec_mode'] === 'cluster_mode' ? process.env['pm_pid_path'] : undefined
  if (pidFile === undefined) {
    return { successorMs: Math.min(SUCCESSOR_TIMEOUT_MS, drainMs, totalMs * SUCCESSOR_SHARE), totalMs }
  }

  // In a reload, PM2's new worker overwrites the file before it loads the application.
  const pid = readIfPossible(pidFile)
  const isReplaced = pid !== undefined && pid !== `${process.pid}`
  if (!isReplaced) return { successorMs: 0, totalMs }

  // The port stays open, so a short timeout is better spent on the successor than on the drain.
  const leastMs = Math.min(SUCCESSOR_TIMEOUT_MS, killTimeoutMs() / 2)
  return { successorMs: Math.max(leastMs, totalMs * SUCCESSOR_SHARE), totalMs }
}

/** Warns if the supervisor won't wait for a whole shutdown. */
export function warnOfEarlyKill(service: string, drainMs: number, graceMs: number): void {
  const timeoutMs = killTimeoutMs()
  if (timeoutMs < drainMs + graceMs) {
    const needed = Math.ceil(drainMs + graceMs + CLEANUP_MS)
    warn(`PM2 may kill the service before its shutdown ends; set kill_timeout to ${needed}`, {
      service,
      kill_timeout: `${timeoutMs}`,
      drain_ms: `${Math.min(drainMs, waitingTimeMs(graceMs))}`,
    })
  }

  // A terminal sends Ctrl-C to every process.
  if (isChildOfScriptShell() && !isatty(0)) {
    warn('npm exits on SIGTERM without waiting for the shutdown; put exec before node in the script', {
      service,
    })
  }
}

/**
 * Whether the parent is the shell of a package script, and waits for this process. Debian's `sh` stays, and dies of
 * SIGTERM without passing it on.
 */
function isChildOfScriptShell(): boolean {
  const script = process.env['npm_lifecycle_script']
  // What a script starts in the background is meant to outlive the shell. For `sh`, that includes `&>`.
  if (!script || /(?<![&>])&(?!&)/.test(script)) return false
  // A file that the shell reads, as in `. ./start.sh`, may have done so too.
  const programs = [process.argv0, process.argv[1] ?? process.argv0].map((path) => basename(path))
  if (!script.split(/[\s;&|()'"]+/).some((word) => programs.includes(basename(word)))) return false

  const [, flag, command] = readIfPossible(`/proc/${process.ppid}/cmdline`)?.split('\0') ?? []
  return flag === '-c' && command?.startsWith(script) === true
}

function readIfPossible(path: string): string | undefined {
  try {
    return readFileSync(path, 'utf8')
  } catch {
    return undefined
  }
}

/** Listens for each way in which a supervisor asks this process to stop. */
export class StopRequests {
  readonly #onRequest: () => void
  readonly #parentCheck: NodeJS.Timeout | undefined
  #isRequested = false

  constructor(onRequest: () => void) {
    this.#onRequest = onRequest
    process.on('SIGTERM', this.#request).on('SIGINT', this.#interrupt)

    const { shutdown_with_message, PM2_KILL_USE_MESSAGE } = process.env
    if (shutdown_with_message === 'true' || PM2_KILL_USE_MESSAGE) process.on('message', this.#receive)

    if (isChildOfScriptShell()) {
      const shell = process.ppid
      const check = () => process.ppid === shell || this.#request()
      this.#parentCheck = setInterval(check, PARENT_CHECK_INTERVAL_MS).unref()
    }
  }

  readonly #request = (): void => {
    this.#isRequested = true
    // Otherwise Node ends a worker as soon as its primary has exited.
    if (cluster.worker) cluster.worker.exitedAfterDisconnect = true
    this.#onRequest()
  }

  /** Without a listener, a second Ctrl-C ends the process. */
  readonly #interrupt = (): void => {
    setTimeout(() => process.off('SIGINT', this.#interrupt), REPEATED_SIGNAL_MS).unref()
    this.#request()
  }

  readonly #receive = (message: unknown): void => {
    if (message === 'shutdown') this.#request()
  }

  /** Stops listening. After a request, the process exits once the application has cleaned up. */
  async end(): Promise<void> {
    clearInterval(this.#parentCheck)
    process.off('message', this.#receive)
    const endSignals = () => process.off('SIGTERM', this.#request).off('SIGINT', this.#interrupt)
    if (!this.#isRequested) {
      endSignals()
      return
    }

    setTimeout(endSignals, REPEATED_SIGNAL_MS).unref()
    await releaseChannel()
  }
}

/** Keeps the channel to the supervisor from holding up the exit. */
async function releaseChannel(): Promise<void> {
  const { worker } = cluster
  // PM2's code in this process exits as soon as it finds the channel closed, even during the application's cleanup.
  if (!worker?.isConnected() || isUnderPm2()) {
    process.channel?.unref()
    return
  }

  // This tells the primary that the worker hasn't crashed. Its reply fails if the worker has already exited.
  const disconnected = new Promise((resolve) => worker.once('disconnect', resolve))
  worker.disconnect()
  await endsWithin(disconnected, DISCONNECT_TIMEOUT_MS)
}

/** The errors of failed starts. */
const fatalErrors = new WeakSet<object>()

/**
 * Throws the error of a failed start, and ends the process if nobody catches it. PM2 only logs an unhandled rejection,
 * and would show the service as online.
 */
export function failStart(error: unknown): never {
  const listeners = process.listeners('unhandledRejection')
  if (error instanceof Error && listeners.length > 0) {
    fatalErrors.add(error)
    if (!listeners.includes(rethrowFatal)) process.on('unhandledRejection', rethrowFatal)
  }
  throw error
}

function rethrowFatal(reason: unknown): void {
  const isOnlyListener = process.listenerCount('unhandledRejection') === 1
  if (isOnlyListener || fatalErrors.has(reason as object)) throw reason
}
