/** The rows of the timeline. */

import type { TimelineEvent } from './api'

/** `folded` counts the runs that the row stands for, besides its own. */
export type EventRow = TimelineEvent & { folded?: number }

const RUN_ENDINGS = ['run-succeeded', 'run-failed', 'run-interrupted']

/**
 * Keeps only the first and the last of a job's consecutive runs that ended alike. Otherwise a frequent job would push
 * the cause of its failure off the page. Both lists are oldest first.
 */
export function foldRuns(events: TimelineEvent[]): EventRow[] {
  const rows = new Set<EventRow>()
  const streaks = new Map<string, { runs: number; last: EventRow }>()
  for (const event of events) {
    const row: EventRow = { ...event }
    rows.add(row)
    if (!RUN_ENDINGS.includes(event.kind)) continue

    const streak = streaks.get(event.subject.name)
    const earlier = streak?.last.kind === event.kind ? streak.runs : 0
    if (streak && earlier > 1) {
      rows.delete(streak.last)
      row.folded = earlier - 1
    }
    streaks.set(event.subject.name, { runs: earlier + 1, last: row })
  }
  return [...rows]
}
