<script lang="ts">
  import { app } from '../lib/app.svelte'
  import Instances from './services/Instances.svelte'
  import List from './services/List.svelte'

  const service = $derived(app.params.get('service'))
</script>

{#if service}<Instances namespace={app.params.get('namespace') ?? 'default'} {service} />{:else}<List />{/if}
