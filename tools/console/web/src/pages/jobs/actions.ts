/** What an operator can do to a job. */

import { call, confirm } from '../../lib/app.svelte'
import { sh } from '../../lib/format'

const actions = {
  run: {
    button: 'Run now',
    text: 'One extra run starts, even if the job is paused. It waits for a running tick.',
    done: 'Run requested',
  },
  pause: { button: 'Pause', text: 'No further tick starts. A running tick continues.', done: 'Paused' },
  resume: {
    button: 'Resume',
    text: 'The ticks of the pause count as missed, so by default the latest runs now.',
    done: 'Resumed',
  },
  delete: { button: 'Delete', text: 'The job and its past runs are deleted.', isDangerous: true, done: 'Deleted' },
}

export type JobAction = keyof typeof actions

export const labelOf = (action: JobAction) => actions[action].button

export const change = (action: JobAction, name: string) =>
  confirm({
    ...actions[action],
    title: `${labelOf(action)}: ${name}`,
    command: () => sh`folkmoot job ${action} ${name}`,
    run: () => call('jobs/change', { name, action }),
  })
