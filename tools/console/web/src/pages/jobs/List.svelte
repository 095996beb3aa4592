<script lang="ts">
  import { app, link, param } from '../../lib/app.svelte'
  import { count } from '../../lib/format'
  import { every, Live, problemsBelow } from '../../lib/live.svelte'
  import Empty from '../../parts/Empty.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import ProblemsOf from '../../parts/ProblemsOf.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import Time from '../../parts/Time.svelte'
  import RunState from './RunState.svelte'
  import { nextTick } from './schedule'

  const filter = param('filter')
  const list = new Live('jobs/list', () => ({ filter: filter.value }), every(2000), { isHeavy: true })
  const problems = problemsBelow(() => '', { withoutServices: true })
</script>

<div class="row">
  <h1 class="grow">Jobs</h1>
  <input type="search" aria-label="Filter" placeholder="Filter" bind:value={filter.value} />
</div>
<Loaded from={list}>
  {#snippet children({ rows, omitted })}
    {#if rows.length || filter.value}
      <section class="card">
        <Table
          label="Jobs"
          titles={['Job', 'Last run', 'Started', 'Next tick', 'Schedule', '>Replicas']}
          {rows}
          id={({ name }) => name}
        >
          {#snippet cells({ name, state: job, error })}
            <td><a href={link('jobs', { job: name })}>{name}</a></td>
            {#if job}
              {#if job.runs[0]}
                <td>
                  <RunState run={job.runs[0]} />
                  {#if job.runs[0].skipped}<span class="tag warn">
                      {count(job.runs[0].skipped, 'tick')} skipped
                    </span>{/if}
                </td>
                <td><Time ms={job.runs[0].started_ms} withClock /></td>
              {:else}
                <td class="muted">none yet</td><td>–</td>
              {/if}
              <td>{nextTick(job, app.now)}</td>
              <td class="mono">{job.schedule ?? '–'}</td>
              <td class="end">{job.replicas}</td>
            {:else}
              <td class="wrap" colspan="5"><Status tone="warn" text={error ?? 'No replica has started it yet.'} /></td>
            {/if}
          {/snippet}
        </Table>
        {#if omitted}<footer>{count(omitted, 'more job')}. Enter a filter to see them.</footer>{/if}
      </section>
    {:else}
      <Empty
        title={app.session?.readable ? 'No jobs that you may read' : 'No jobs yet'}
        text="A job runs on a schedule, on one of its replicas at a time."
        commands={['folkmoot every report 1m -- date']}
      />
    {/if}
  {/snippet}
</Loaded>
<ProblemsOf from={problems} where={({ kind }) => kind === 'job'} />
