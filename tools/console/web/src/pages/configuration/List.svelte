<!-- @component The namespaces, each with its newest release and the response of its readers. -->
<script lang="ts">
  import type { ConfigurationState } from '../../lib/api'
  import { link } from '../../lib/app.svelte'
  import { count } from '../../lib/format'
  import { Live, problemsBelow, type Trigger } from '../../lib/live.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import ProblemsOf from '../../parts/ProblemsOf.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import Time from '../../parts/Time.svelte'

  const { filter, trigger }: { filter: string; trigger: Trigger } = $props()
  // svelte-ignore state_referenced_locally (the trigger never changes)
  const list = new Live('config/states', () => ({ filter }), trigger, { isHeavy: true })
  const problems = problemsBelow(() => 'config/')

  function statusOf({ rejecting, lagging, rollout, readers }: ConfigurationState) {
    if (rejecting) return { tone: 'bad', text: `Rejected by ${count(rejecting, 'reader')}` } as const
    if (lagging) return { tone: 'warn', text: `${count(lagging, 'reader')} behind` } as const
    if (rollout !== null) return { tone: 'idle', text: `Staged for ${rollout}` } as const
    return readers ? ({ tone: 'ok', text: 'Current' } as const) : ({ tone: 'idle', text: 'No readers' } as const)
  }
</script>

<Loaded from={list}>
  {#snippet children({ rows, omitted })}
    <section class="card">
      <Table
        label="Namespaces"
        titles={['Namespace', 'State', '>Readers', 'Newest release', 'Published', 'Author']}
        {rows}
        id={({ name }) => name}
      >
        {#snippet cells({ name: namespace, state: config, error })}
          <td>
            <a href={link('configuration', { namespace })}>{namespace}</a>
            <a class="tag" href={link('configuration', { namespace, tab: 'values' })}>Values</a>
          </td>
          {#if config}
            <td><Status {...statusOf(config)} /></td>
            <td class="end">{config.readers}</td>
            {#if config.release}
              {const { number, message, time_ms, author } = $derived(config.release)}
              <td class="wrap">
                <a href={link('configuration', { namespace, tab: 'releases' })}>Release {number}</a>
                {message}
              </td>
              <td><Time ms={time_ms} /></td>
              <td>{author || '–'}</td>
            {:else}
              <td class="muted" colspan="3">no release</td>
            {/if}
          {:else}
            <td class="wrap" colspan="5"><Status tone="warn" text={error ?? ''} /></td>
          {/if}
        {/snippet}
      </Table>
      {#if omitted}<footer>{count(omitted, 'more namespace')}. Enter a filter to see them.</footer>{/if}
    </section>
  {/snippet}
</Loaded>
<ProblemsOf from={problems} where={({ kind }) => kind === 'config'} />
