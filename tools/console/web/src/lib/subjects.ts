/** The subjects of problems and events: their names, keys and pages. */

import type { Calls, Problem, Service, Subject } from './api'
import { link } from './app.svelte'
import { capital } from './format'

export const service = (namespace: string, name: string): Subject => ({ kind: 'service', namespace, name })

/** Returns the name as people type it. */
export const nameOf = ({ namespace, name }: Subject) =>
  namespace && namespace !== 'default' ? `${namespace}/${name}` : name

/** Returns the text that selects exactly this subject, in the timeline and on the command line. */
export const selectorOf = ({ kind, namespace, name }: Subject) => `${kind}:${namespace ? `${namespace}/` : ''}${name}`

/** Returns the prefix of the subject's keys. */
export function prefixOf({ kind, namespace, name }: Subject): string {
  if (kind === 'service') return `services/${namespace}/${name}/`
  if (kind === 'host') return `services/${namespace}.nodes/${name}/`
  if (kind === 'link') return `.folkmoot/links/${name}/`
  return kind === 'config' ? `config/${name}/` : `${name}/`
}

export function pageOf({ kind, namespace, name }: Subject): string {
  switch (kind) {
    case 'service':
      return link('services', { namespace, service: name })
    case 'host':
      return link('hosts', { namespace, host: name, filter: nameOf({ kind, namespace, name }) })
    case 'config':
      return link('configuration', { namespace: name, tab: 'releases' })
    case 'job':
      return link('jobs', { job: name })
    case 'queue':
      return link('queues', { queue: name })
    case 'link':
      return link('services')
    case 'store':
      return link('cluster')
    default:
      return link('coordination', { prefix: name })
  }
}

/** Returns the page of an instance within one service. */
export const registrationOf = ({ namespace, name }: Subject, instance: string) =>
  link('services', { namespace, service: name, instance })

export const eventsOf = (subject: Subject) => link('timeline', { subject: selectorOf(subject) })

/** Returns the events of a problem's subject and all releases, from an hour before its start. */
export function eventsBefore({ subject, since_ms }: Problem) {
  const from = since_ms && new Date(since_ms - 3_600_000).toJSON()
  return link('timeline', { subject: selectorOf(subject), from, releases: 'yes' })
}

/** The kinds whose names do not read as English. */
const TITLES: Record<string, string> = {
  clocks: 'Clocks differ',
  disk: 'Disk nearly full',
  expiry: 'Certificate expiry',
  limit: 'Near a limit',
  'lock-queue-long': 'Many waiters',
  'next-start': 'Next start would fail',
  'queue-dead-letters': 'Dead letters',
  'queue-old-message': 'Old message',
  quota: 'Quota nearly full',
  settings: 'Settings differ',
  'tls-files': 'TLS files',
  unchecked: 'Not checked',
  versions: 'Versions differ',
}

/** Returns the kind of a problem as words, such as `Job failed`. */
export const titleOf = ({ kind }: Problem) => TITLES[kind] ?? capital(kind.replaceAll('-', ' '))

export function toneOf({ severity, is_dismissed }: Problem) {
  if (is_dismissed) return 'idle'
  return severity === 'critical' ? 'bad' : 'warn'
}

export const withEffects = (problems: Problem[]) => problems.flatMap((problem) => [problem, ...(problem.effects ?? [])])

/** Returns the most urgent problem of each subject, by its selector. A dismissed problem still describes the state. */
export const worstOf = (problems: Problem[] = []) =>
  new Map(
    withEffects(problems)
      .toReversed()
      .map((problem) => [selectorOf(problem.subject), problem]),
  )

/** Returns a row for each service that has no instance left, so that only its problem names it. */
export function lostServices({ rows, is_partial }: Calls['services/list'][1], problems?: Problem[]): Service[] {
  const listed = new Set(rows.map(({ namespace, name }) => selectorOf(service(namespace, name))))
  const missing = [...worstOf(problems).values()].filter(
    ({ subject }) => subject.kind === 'service' && !listed.has(selectorOf(subject)),
  )
  const nothing = { up: 0, degraded: 0, down: 0, paused: 0, versions: [], zones: [] }
  // A partial list lacks services that still have instances.
  return missing
    .filter(({ kind }) => kind === 'service-lost' || !is_partial)
    .map(({ subject: { namespace = '', name } }) => ({ namespace, name, ...nothing }))
    .sort((a, b) => a.name.localeCompare(b.name))
}
