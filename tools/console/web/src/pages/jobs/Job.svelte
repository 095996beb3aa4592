<!-- @component One job: its problems, its next tick and its runs. -->
<script lang="ts">
  import type { Subject } from '../../lib/api'
  import { app, link } from '../../lib/app.svelte'
  import { count, duration, number, trouble } from '../../lib/format'
  import { every, Live, problemsBelow } from '../../lib/live.svelte'
  import { eventsOf, prefixOf } from '../../lib/subjects'
  import Empty from '../../parts/Empty.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import ProblemsOf from '../../parts/ProblemsOf.svelte'
  import Process from '../../parts/Process.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import Tiles from '../../parts/Tiles.svelte'
  import Time from '../../parts/Time.svelte'
  import Buttons from './Buttons.svelte'
  import RunState from './RunState.svelte'
  import { nextTick } from './schedule'

  const { name }: { name: string } = $props()
  const subject: Subject = $derived({ kind: 'job', name })
  // The next tick moves on without a change of a key.
  const live = new Live('jobs/get', () => ({ name }), every(1000))
  const problems = problemsBelow(() => prefixOf(subject))
  const job = $derived(live.data?.state)
  const runs = $derived(job?.runs ?? [])
  const skipped = $derived(runs.reduce((sum, run) => sum + run.skipped, 0))
  const rows = $derived(runs.flatMap((run) => [{ run, isGap: false }, ...(run.skipped ? [{ run, isGap: true }] : [])]))
</script>

<div class="row">
  <h1 class="grow"><a class="muted" href={link('jobs')}>Jobs /</a> {name}</h1>
  <a class="related" href={eventsOf(subject)}>Events</a>
  {#if job}<Buttons {name} {job} />{/if}
</div>
<ProblemsOf from={problems} where={(other) => other.kind === 'job' && other.name === name} />
<Loaded from={live}>
  {#if job}
    {const success = $derived(job.runs.find(({ state }) => state === 'succeeded'))}
    <Tiles
      tiles={[
        ['Next tick', nextTick(job, app.now), job.is_requested ? 'an extra run is requested' : ''],
        ['Schedule', job.schedule ?? 'Unknown', ''],
        ['Replicas', String(job.replicas), '', { tone: trouble({ warn: !job.replicas && !job.is_paused }) }],
        success
          ? ['Last success', `${duration(Math.max(0, app.now - (success.ended_ms ?? success.started_ms)))} ago`, '']
          : ['Last success', 'None', 'among the kept runs'],
        ['Skipped ticks', number(skipped), 'among the kept runs', { tone: trouble({ warn: !!runs[0]?.skipped }) }],
      ]}
    />
    <section class="card">
      <header><h2>Runs, newest first</h2></header>
      <Table
        label="Runs"
        titles={['Started', 'State', 'Duration', 'Error', '>Attempt', 'Runner']}
        {rows}
        id={({ run, isGap }) => `${run.started_ms} ${run.attempt} ${isGap}`}
        empty="The job has not run yet."
      >
        {#snippet cells({ run, isGap })}
          {#if isGap}
            <td></td>
            <td colspan="5"><Status tone="warn" text="{count(run.skipped, 'tick')} skipped" /></td>
          {:else}
            {const end = $derived(run.state === 'running' ? app.now : run.ended_ms)}
            <td><Time ms={run.started_ms} withClock /></td>
            <td><RunState {run} /></td>
            <td>{end ? duration(Math.max(0, end - run.started_ms)) : '–'}</td>
            <td class="wrap">{run.error ?? ''}</td>
            <td class="end">{run.attempt}</td>
            <td class="mono"><Process text={run.runner} /></td>
          {/if}
        {/snippet}
      </Table>
    </section>
  {:else}
    <Empty title="No such job" text="No replica has started it, or it was deleted." commands={['folkmoot job list']} />
  {/if}
</Loaded>
