/** A service's health in a tone and a few words. */

import type { HealthCounts } from '../../lib/api'
import type { Tone } from '../../lib/format'

export const totalOf = ({ up, degraded, down, paused }: HealthCounts) => up + degraded + down + paused

export function healthOf(health: HealthCounts | null, hasProblem = false): { tone: Tone; text: string } {
  if (!health) return { tone: 'idle', text: 'Health unknown' }
  const total = totalOf(health)
  if (!total) return { tone: 'bad', text: 'No instances' }

  const healthy = health.up + health.degraded
  const text = `${healthy} of ${total} healthy`
  if (!healthy) return { tone: 'bad', text }
  return { tone: health.degraded + health.down > 0 || hasProblem ? 'warn' : 'ok', text }
}
