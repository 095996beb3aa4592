/** The tiles of the overview. They change colour at once, while a problem is listed only after its threshold. */

import type { Calls, Member, Problem } from '../../lib/api'
import { link } from '../../lib/app.svelte'
import { highest, leaderOf, spaceTone } from '../../lib/cluster'
import { count, number, size, type Tile, trouble } from '../../lib/format'
import { lostServices, withEffects } from '../../lib/subjects'

export function membersTile(members: Member[], doubt?: string): Tile {
  if (doubt) return ['Members up', '–', doubt, { href: link('cluster'), tone: 'warn' }]
  const up = members.filter(({ state }) => state === 'up')
  const voters = (among: Member[]) => among.filter(({ role }) => role === 'voter').length
  const spare = voters(up) - Math.floor(voters(members) / 2) - 1
  const hasUnknown = members.some(({ state }) => state === 'unknown')
  const hasDown = members.some(({ state }) => state === 'down')

  const tolerance = spare < 0 ? 'no quorum' : `tolerates ${spare ? count(spare, 'failure') : 'no failure'}`
  const note = hasUnknown ? 'others unknown' : tolerance
  const tone = trouble({ bad: spare < 0 && !hasUnknown, warn: hasDown })
  return ['Members up', `${up.length} of ${members.length}`, note, { href: link('cluster'), tone }]
}

export function leaderTile(members: Member[]): Tile {
  const leader = leaderOf(members)
  const note = `term ${number(highest(members, 'term'))}, revision ${number(highest(members, 'revision'))}`
  const href = link('timeline', { subject: 'store:' })
  return ['Leader', leader?.name ?? 'None', note, { href, tone: trouble({ bad: !leader }) }]
}

export function servicesTile(list: Calls['services/list'][1] | undefined, problems: Problem[] = []): Tile {
  const title = 'Services available'
  const href = link('services')
  if (!list) return [title, '–', '', { href }]

  const open = withEffects(problems).filter(({ subject, is_dismissed }) => subject.kind === 'service' && !is_dismissed)
  const total = list.rows.length + lostServices(list, open).length
  const available = list.rows.filter(({ up, degraded }) => up + degraded).length
  const instances = list.rows.reduce((sum, { up }) => sum + up, 0)

  const note = `${count(instances, 'instance')} up${list.is_partial ? ', in a part of the registry' : ''}`
  const isCritical = open.some(({ severity }) => severity === 'critical')
  const tone = trouble({ bad: isCritical, warn: available < total || open.length > 0 })
  return [title, `${number(available)} of ${number(total)}`, note, { href, tone }]
}

/** Shows the largest database, and the disk with the least free space. */
export function databaseTile(members: Member[]): Tile {
  const quota = highest(members, 'quota_bytes')
  const free = members.flatMap(({ status }) => status?.disk_free_bytes ?? [])
  const notes = [quota ? `quota ${size(quota)}` : 'no quota reported']
  if (free.length) notes.unshift(`${size(Math.min(...free))} free on disk`)

  const tones = members.flatMap(({ status }) => (status ? Object.values(spaceTone(status)) : []))
  const tone = trouble({ bad: tones.includes('bad'), warn: tones.includes('warn') })
  return ['Database', size(highest(members, 'size_bytes')), notes.join(', '), { href: link('keys'), tone }]
}
