<script lang="ts">
  import type { Host, Problem, Subject } from '../lib/api'
  import { app, call, confirm, link, mayWrite, param } from '../lib/app.svelte'
  import { count, matches, sh, toKey, type Tone } from '../lib/format'
  import { every, Live, problemsBelow } from '../lib/live.svelte'
  import { eventsOf, nameOf, prefixOf, selectorOf, toneOf } from '../lib/subjects'
  import Empty from '../parts/Empty.svelte'
  import Loaded from '../parts/Loaded.svelte'
  import ProblemsOf from '../parts/ProblemsOf.svelte'
  import Status from '../parts/Status.svelte'
  import Table from '../parts/Table.svelte'
  import Time from '../parts/Time.svelte'
  import Instances from './hosts/Instances.svelte'
  import { tones } from './services/instance'

  type Row = { subject: Subject; tone: Tone; text: string; agent: string; address: string; since_ms: number | null }
  const WORST_FIRST: Tone[] = ['bad', 'warn', 'idle', 'ok']
  const STATES = {
    UP: 'Up',
    DEGRADED: 'Degraded',
    DOWN: 'Failing',
    STARTING: 'Starting',
    DRAINING: 'Stopped',
    MAINTENANCE: 'Maintenance',
  }

  const filter = param('filter')
  const hosts = new Live('services/hosts', () => ({}), every(2000), { isHeavy: true })
  const problems = problemsBelow(() => 'services/')

  function fromRecord({ namespace, name, address, has_agent, health, reason, since_ms }: Host): Row {
    const agent = health === 'DRAINING' ? 'Stopped' : 'Running'
    return {
      subject: { kind: 'host', namespace, name },
      tone: tones[health],
      text: STATES[health] + (reason ? `: ${reason}` : ''),
      agent: has_agent ? agent : 'None',
      address,
      since_ms,
    }
  }

  /** The record of a host expires with its agent, so only its problem names it. */
  function fromProblem(problem: Problem): Row {
    const { subject, since_ms } = problem
    return { subject, tone: toneOf(problem), text: 'Down', agent: 'Gone', address: '', since_ms }
  }

  const all = $derived.by(() => {
    const down = problems.data?.problems.filter(({ kind }) => kind === 'host-down').map(fromProblem) ?? []
    const recorded = hosts.data?.rows.map(fromRecord) ?? []
    const unique = new Map([...down, ...recorded].map((row) => [selectorOf(row.subject), row]))
    return [...unique.values()].sort((a, b) => WORST_FIRST.indexOf(a.tone) - WORST_FIRST.indexOf(b.tone))
  })
  const rows = $derived(all.filter((row) => matches(filter.value, nameOf(row.subject), row.address, row.text)))
  const chosen = $derived(app.params.get('host'))

  function maintain({ namespace = 'default', name: host }: Subject, enable: boolean) {
    const command = sh`folkmoot registry maintenance ${host} --namespace ${namespace}`
    confirm<string>({
      title: `${enable ? 'Begin' : 'End'} the maintenance of ${host}`,
      text: enable
        ? 'The instances of its agent receive no requests, even after a reboot. Those that an SDK has registered need a drain.'
        : 'Its healthy instances receive requests again, unless they are drained.',
      fields: enable ? { reason: { label: 'Reason', isOptional: true, placeholder: 'reboot' } } : {},
      button: enable ? 'Begin' : 'End',
      command: ({ reason }) => command + (enable ? (reason ? sh` --reason ${reason}` : '') : ' --undo'),
      run: ({ reason = '' }) => call('services/maintenance', { namespace, host, enable, reason }),
      done: enable ? 'Maintenance begun' : 'Maintenance ended',
    })
  }
</script>

<div class="row">
  <h1 class="grow">Hosts</h1>
  <input type="search" aria-label="Filter" placeholder="Filter" bind:value={filter.value} />
</div>
<ProblemsOf from={problems} where={({ kind }) => kind === 'host'} />
<Loaded from={hosts}>
  {#snippet children({ unreadable, is_partial })}
    {#if all.length}
      <section class="card">
        <header><h2>{count(all.length, 'host')}</h2></header>
        <Table
          label="Hosts"
          titles={['Host', 'Health', 'Since', 'Agent', 'Address', 'Namespace', 'Actions']}
          {rows}
          id={({ subject }) => selectorOf(subject)}
        >
          {#snippet cells({ subject, tone, text, agent, address, since_ms })}
            {const { namespace, name } = $derived(subject)}
            <td><a href={link('hosts', { namespace, host: name, filter: nameOf(subject) })}>{name}</a></td>
            <td class="wrap"><Status {tone} {text} /></td>
            <td><Time ms={since_ms} /></td>
            <td>{agent}</td>
            <td class="mono">{address || '–'}</td>
            <td>{subject.namespace}</td>
            <td class="end">
              <a href={eventsOf(subject)}>Events</a>
              {#if agent === 'Running' && mayWrite(toKey(`.folkmoot/recipes/${prefixOf(subject)}`))}
                {const isOut = $derived(text.startsWith(STATES.MAINTENANCE))}
                <button onclick={() => maintain(subject, !isOut)}>{isOut ? 'End' : 'Begin'} maintenance</button>
              {/if}
            </td>
          {/snippet}
        </Table>
      </section>
    {:else if problems.data}
      <Empty
        title={app.session?.readable ? 'No hosts that you may read' : 'No hosts'}
        text="A host appears here once it runs an agent."
        commands={['folkmoot agent']}
      />
    {/if}
    {#if is_partial}<Status
        tone="warn"
        text="The registry is too large for the console. Some hosts are missing."
      />{/if}
    {#if unreadable}<p class="muted">{count(unreadable, 'host record')} could not be read.</p>{/if}
  {/snippet}
</Loaded>
{#if chosen}<Instances namespace={app.params.get('namespace') ?? 'default'} host={chosen} />{/if}
