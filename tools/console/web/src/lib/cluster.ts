/** Conclusions from the status and the counters of the members. */

import type { Activity, Member, Traffic } from './api'
import { trouble } from './format'

/** The thresholds of `folkmoot inspect`. */
const QUOTA_WARNING_SHARE = 0.8
const DISK_WARNING_RESERVES = 2

export const highest = (members: Member[], name: 'index' | 'term' | 'revision' | 'size_bytes' | 'quota_bytes') =>
  Math.max(0, ...members.map(({ status }) => status?.[name] ?? 0))

/** Returns whether a member's quota and disk are full, or nearly so. */
export function spaceTone(status: NonNullable<Member['status']>) {
  const share = status.quota_bytes > 0 ? status.size_bytes / status.quota_bytes : 0
  const free = status.disk_free_bytes ?? Infinity
  const reserved = status.disk_reserved_bytes ?? 0
  return {
    quota: trouble({ bad: share >= 1, warn: share >= QUOTA_WARNING_SHARE }),
    disk: trouble({ bad: free < reserved, warn: free < DISK_WARNING_RESERVES * reserved }),
  }
}

/** Returns the leader that the members report for the newest term, unless it or a majority is down. */
export function leaderOf(members: Member[]): Member | undefined {
  const newest = members
    .flatMap(({ status }) => (status && status.leader !== '0' ? status : []))
    .sort((a, b) => b.term - a.term)[0]
  const voters = members.filter(({ role }) => role === 'voter')
  const running = voters.filter(({ state }) => state !== 'down')
  return 2 * running.length > voters.length ? running.find(({ id }) => id === newest?.leader) : undefined
}

/** Returns rates per second, and latencies in milliseconds. A member that is new or has restarted is left out. */
export function rates(before: Activity[], after: Activity[], seconds: number) {
  const hasRequests = after.some(({ counters }) => counters?.requests.seconds)
  const [source, buckets, clients] = [
    hasRequests ? 'requests' : 'syncs',
    new Map<number, number>(),
    new Map<string, Traffic>(),
  ] as const
  let [reads, writes, busy] = [0, 0, 0]
  for (const { member, counters: now, clients: rows } of after) {
    const earlier = before.find((one) => one.member === member)
    const then = earlier?.counters
    if (
      now &&
      then &&
      now.reads >= then.reads &&
      now.writes >= then.writes &&
      now[source].seconds >= then[source].seconds
    ) {
      reads += (now.reads - then.reads) / seconds
      writes += (now.writes - then.writes) / seconds
      busy += now[source].seconds - then[source].seconds
      for (const [name, count] of Object.entries(now[source].buckets)) {
        const bound = name === '+Inf' ? Infinity : 1000 * Number(name)
        buckets.set(bound, (buckets.get(bound) ?? 0) + count - (then[source].buckets[name] ?? 0))
      }
    }
    for (const row of rows ?? []) {
      const old = earlier?.clients?.find(({ address, user }) => address === row.address && user === row.user) ?? row
      const name = `${row.user}@${row.address}`
      const sum = clients.get(name) ?? { ...row, calls: 0, sent_bytes: 0, connections: 0, watches: 0 }
      sum.calls += Math.max(0, row.calls - old.calls) / seconds
      sum.sent_bytes += Math.max(0, row.sent_bytes - old.sent_bytes) / seconds
      sum.connections += row.connections
      sum.watches += row.watches
      clients.set(name, sum)
    }
  }
  const total = buckets.get(Infinity)
  const active = [...clients.values()].filter((one) => one.calls || one.connections).sort((a, b) => b.calls - a.calls)
  return {
    reads,
    writes,
    source,
    mean: total ? (1000 * busy) / total : null,
    p99: total ? valueAt(buckets, 0.99 * total) : null,
    clients: active,
  }
}

/** Interpolates within a bucket, as Prometheus' `histogram_quantile` does. */
function valueAt(buckets: Map<number, number>, rank: number): number {
  let [lower, below] = [0, 0]
  for (const [bound, count] of [...buckets].sort((a, b) => a[0] - b[0]).slice(0, -1)) {
    if (count >= rank) return lower + ((bound - lower) * (rank - below)) / (count - below)
    lower = bound
    below = count
  }
  return lower
}
