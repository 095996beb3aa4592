<script lang="ts">
  import { app } from '../lib/app.svelte'
  import List from './queues/List.svelte'
  import Queue from './queues/Queue.svelte'

  const name = $derived(app.params.get('queue'))
</script>

{#if name}<Queue {name} />{:else}<List />{/if}
