<!-- @component A service's jobs, leaders and other recipes. -->
<script lang="ts">
  import type { ServiceSummary } from '../../lib/api'
  import { app } from '../../lib/app.svelte'
  import { pageOf } from '../../lib/subjects'
  import Process from '../../parts/Process.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import Time from '../../parts/Time.svelte'
  import Buttons from '../jobs/Buttons.svelte'
  import RunState from '../jobs/RunState.svelte'
  import { nextTick } from '../jobs/schedule'

  const { summary }: { summary: ServiceSummary } = $props()
  const others = $derived(summary.subjects.filter(({ kind }) => ['queue', 'shards', 'lock'].includes(kind)))
</script>

{#if summary.jobs.length}
  <section class="card">
    <header><h2>Jobs</h2></header>
    <Table
      label="Jobs"
      titles={['Job', 'Schedule', 'Last run', 'Next tick', 'Actions']}
      rows={summary.jobs}
      id={({ name }) => name}
      portion={10}
    >
      {#snippet cells({ name, state })}
        {const last = $derived(state.runs[0])}
        <td class="wrap"><a href={pageOf({ kind: 'job', name })}>{name}</a></td>
        <td class="mono">{state.schedule ?? '–'}</td>
        <td>
          {#if last}<RunState run={last} /> <span class="muted"><Time ms={last.started_ms} /></span>{:else}–{/if}
        </td>
        <td>{nextTick(state, app.now)}</td>
        <td class="end"><Buttons {name} job={state} /></td>
      {/snippet}
    </Table>
  </section>
{/if}
{#if summary.elections.length}
  <section class="card">
    <header><h2>Leaders</h2></header>
    <Table
      label="Leaders"
      titles={['Election', 'Leader']}
      rows={summary.elections}
      id={({ name }) => name}
      portion={10}
    >
      {#snippet cells({ name, leader })}
        <td class="wrap"><a href={pageOf({ kind: 'election', name })}>{name}</a></td>
        <td class="wrap">
          {#if leader === null}<Status tone="bad" text="No leader" />{:else}<Process text={leader} />{/if}
        </td>
      {/snippet}
    </Table>
  </section>
{/if}
{#if others.length}
  <p class="muted">
    It also uses {#each others as subject, at}{at ? ', ' : ''}the {subject.kind}
      <a href={pageOf(subject)}>{subject.name}</a>{/each}.
  </p>
{/if}
