/** The subjects of problems and events: their names, keys and pages. */

import type { Problem, Subject } from './api'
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
  return kind === 'config' ? `config/${name}/` : `${name}/`
}

export function pageOf({ kind, namespace, name }: Subject): string {
  switch (kind) {
    case 'service':
      return link('services', { namespace, service: name })
    case 'config':
      return link('configuration', { namespace: name, tab: 'releases' })
    case 'job':
      return link('jobs', { job: name })
    case 'queue':
      return link('queues', { queue: name })
    case 'store':
      return link('cluster')
    default:
      return link('coordination', { prefix: name })
  }
}

export const eventsOf = (subject: Subject) => link('timeline', { subject: selectorOf(subject) })

/** The kinds whose names do not read as English. */
const TITLES: Record<string, string> = {
  'queue-dead-letters': 'Dead letters',
  'queue-old-message': 'Old message',
  unchecked: 'Not checked',
}

/** Returns the kind of a problem as words, such as `Job failed`. */
export const titleOf = ({ kind }: Problem) => TITLES[kind] ?? capital(kind.replaceAll('-', ' '))

/** Returns the most urgent problem of each subject, by its selector. A dismissed problem still describes the state. */
export const worstOf = (problems: Problem[] = []) =>
  new Map(problems.toReversed().map((problem) => [selectorOf(problem.subject), problem]))
