<script lang="ts">
  import { app, link, param } from '../../lib/app.svelte'
  import { count, number } from '../../lib/format'
  import { every, Live, problemsBelow } from '../../lib/live.svelte'
  import Empty from '../../parts/Empty.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import ProblemsOf from '../../parts/ProblemsOf.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'

  const filter = param('filter')
  const list = new Live('queues/list', () => ({ filter: filter.value }), every(2000), { isHeavy: true })
  const problems = problemsBelow(() => '', { withoutServices: true })
</script>

<div class="row">
  <h1 class="grow">Queues</h1>
  <input type="search" aria-label="Filter" placeholder="Filter" bind:value={filter.value} />
</div>
<Loaded from={list}>
  {#snippet children({ rows, omitted })}
    {#if rows.length || filter.value}
      <section class="card">
        <Table
          label="Queues"
          titles={['Queue', '>Messages', '>Held', '>Retrying', '>Dead letters']}
          {rows}
          id={({ name }) => name}
        >
          {#snippet cells({ name, state: queue, error })}
            <td><a href={link('queues', { queue: name })}>{name}</a></td>
            {#if queue}
              <td class="end">{number(queue.messages)}</td>
              <td class="end">{number(queue.held)}</td>
              <td class="end">{number(queue.retrying)}</td>
              <td class="end">
                {#if queue.dead}<Status tone="bad" text={number(queue.dead)} />{:else}0{/if}
              </td>
            {:else}
              <td class="wrap" colspan="4"><Status tone="warn" text={error ?? ''} /></td>
            {/if}
          {/snippet}
        </Table>
        {#if omitted}<footer>{count(omitted, 'more queue')}. Enter a filter to see them.</footer>{/if}
      </section>
    {:else}
      <Empty
        title={app.session?.readable ? 'No queues that you may read' : 'No queues yet'}
        text="A queue appears when an application sends or receives its first message."
      />
    {/if}
  {/snippet}
</Loaded>
<ProblemsOf from={problems} where={({ kind }) => kind === 'queue'} />
