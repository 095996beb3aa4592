// The settings of the Node service, and the journal in which it records its work for the checker.

import { appendFileSync } from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'

export const SCHEDULE = process.env.SCHEDULE
const TICK_MS = 300

export function settings({ greeting }) {
  if (typeof greeting !== 'string') throw new TypeError('greeting must be a string')
  return { greeting }
}

export function response(greeting) {
  return { greeting, server: process.ppid }
}

function record(kind, tickMs = null) {
  // The same clock as Python's time.monotonic().
  const time = Number(process.hrtime.bigint()) / 1e9
  appendFileSync('journal', `${JSON.stringify({ time, kind, server: process.ppid, tick_ms: tickMs })}\n`)
}

export async function lead(signal) {
  record('elected')
  if (!signal.aborted) await new Promise((resolve) => signal.addEventListener('abort', resolve))
  record('resigned')
}

export async function run(tickMs, signal) {
  record('started', tickMs)
  await sleep(TICK_MS, null, { signal })
  record('finished', tickMs)
}
