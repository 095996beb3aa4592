/** The parts that the pages of a service and of an instance share. */

import type { Health, Instance } from '../../lib/api'
import { call, confirm } from '../../lib/app.svelte'
import { sh } from '../../lib/format'

export const tones = {
  UP: 'ok',
  DEGRADED: 'warn',
  DOWN: 'bad',
  STARTING: 'idle',
  DRAINING: 'idle',
  MAINTENANCE: 'idle',
} as const

export const address = ({ addr, port }: Instance) => (addr.includes(':') ? `[${addr}]:${port}` : `${addr}:${port}`)

export const isDrained = (health: Health) => health === 'DRAINING' || health === 'MAINTENANCE'

/** Drains or undrains an instance, after a confirmation. `all` are the instances of its service. */
export function drain(namespace: string, service: string, { id, health }: Instance, all: Instance[]) {
  const request = { namespace, service, id, undo: isDrained(health) }
  const button = request.undo ? 'Undrain' : 'Drain'
  const isLast = !request.undo && !all.some((other) => other.id !== id && other.health === 'UP')
  const command =
    sh`folkmoot registry drain ${service} ${id} --namespace ${namespace}` + (request.undo ? ' --undo' : '')
  confirm({
    title: `${button} ${id}`,
    text: request.undo
      ? 'The instance receives requests again, if it is healthy and its agent has no maintenance for it.'
      : `The instance stays registered, and receives no new requests.${isLast ? ' No other instance is up.' : ''}`,
    button,
    isDangerous: isLast,
    command: () => command,
    async run() {
      const after = await call('services/drain', request)
      if (request.undo && after?.health === 'MAINTENANCE') {
        const host = after.node ? ` End it on the host ${after.node}.` : ''
        throw new Error(`the instance is not drained now, but stays out because of a maintenance.${host}`)
      }
    },
    done: `${button}ed`,
  })
}

/** Asks for an instance's new weight, and sets it. */
export function weigh(namespace: string, service: string, { id, weight: current }: Instance) {
  confirm({
    title: `Set the weight of ${id}`,
    text: 'Instances get requests in proportion to their weights, so none with 0. The new weight lasts until the instance restarts.',
    fields: { weight: { label: 'Weight', value: String(current), step: '1' } },
    button: 'Set weight',
    command: ({ weight }) => sh`folkmoot service weigh ${service} ${id} ${weight} --namespace ${namespace}`,
    run({ weight }) {
      if (!/^\d{1,9}$/.test(weight)) throw new Error('enter a whole number from 0 to 999999999')
      return call('services/weigh', { namespace, service, id, weight: Number(weight) })
    },
    done: 'Weight changed',
  })
}
