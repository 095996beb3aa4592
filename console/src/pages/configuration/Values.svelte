<!-- @component All values of a namespace in one table, whichever item holds them. -->
<script lang="ts">
  import { here, param } from '../../lib/app.svelte'
  import { matches } from '../../lib/format'
  import { Live, type Trigger } from '../../lib/live.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Table from '../../parts/Table.svelte'

  const { namespace, reveal, trigger }: { namespace: string; reveal: boolean; trigger: Trigger } = $props()
  // svelte-ignore state_referenced_locally (the trigger never changes)
  const live = new Live('config/values', () => ({ namespace, reveal }), trigger, { isHeavy: true })
  const filter = param('filter')
</script>

<Loaded from={live}>
  {#snippet children({ values, is_partial })}
    <section class="card">
      <header>
        <h2>All values</h2>
        <input type="search" aria-label="Filter" placeholder="Filter" bind:value={filter.value} />
      </header>
      <Table
        label="Values"
        titles={['Name', 'Value', 'Item']}
        rows={values.filter(({ name, text, item }) => matches(filter.value, name, text, item))}
        id={({ name, item, document, is_staged }) => `${item} ${document} ${is_staged} ${name}`}
        empty={values.length ? undefined : 'No values yet.'}
      >
        {#snippet cells({ name, text, item, document, is_staged })}
          <td class="mono wrap">{name}</td>
          <td class="wrap">
            <code>{text}</code>
            {#if is_staged}<span class="tag accent">staged</span>{/if}
          </td>
          <td>
            <a href={here({ tab: 'items', item, filter: null })}>{item}</a>
            {#if document > 1}<span class="muted small">document {document}</span>{/if}
          </td>
        {/snippet}
      </Table>
      {#if is_partial}<footer>The namespace has more values. Its items show all.</footer>{/if}
    </section>
  {/snippet}
</Loaded>
