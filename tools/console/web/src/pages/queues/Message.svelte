<!-- @component One whole message. -->
<script lang="ts">
  import type { Key } from '../../lib/api'
  import { here } from '../../lib/app.svelte'
  import { count, size } from '../../lib/format'
  import { Live } from '../../lib/live.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Value from '../keys/Value.svelte'

  const { name, id }: { name: string; id: Key } = $props()
  let reveal = $state(false)
  const message = new Live('queues/message', () => ({ name, id, reveal }))
</script>

<section class="card">
  <header>
    <h2 class="mono">{id}</h2>
    {#if reveal || message.data?.value === null}
      <button type="button" class="small" onclick={() => (reveal = !reveal)}>{reveal ? 'Hide' : 'Show'} secret</button>
    {/if}
    <a href={here({ message: null })}>Close</a>
  </header>
  <Loaded from={message}>
    {#snippet children({ value, size_bytes, state, attempts })}
      {#if value === null}
        <p class="pad muted">The value may hold a secret, and is hidden.</p>
      {:else}
        <Value key="" {value}>{size(size_bytes)} · {state} · {count(attempts, 'attempt')}</Value>
      {/if}
    {/snippet}
  </Loaded>
</section>
