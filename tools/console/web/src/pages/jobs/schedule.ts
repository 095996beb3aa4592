import type { Job } from '../../lib/api'
import { clock, duration } from '../../lib/format'

/** Returns the time of the next tick, or the reason why none will run. */
export function nextTick({ is_paused, replicas, next_ms }: Job, now: number): string {
  if (is_paused) return 'Paused'
  if (!replicas) return 'No replica'
  if (!next_ms) return 'Unknown'
  return `${clock(next_ms, now)}, in ${duration(Math.max(0, next_ms - now))}`
}
