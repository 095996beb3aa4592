<script lang="ts">
  import { app } from '../lib/app.svelte'
  import Instance from './services/Instance.svelte'
  import List from './services/List.svelte'
  import Service from './services/Service.svelte'

  const namespace = $derived(app.params.get('namespace') ?? 'default')
  const service = $derived(app.params.get('service'))
  const id = $derived(app.params.get('instance'))
</script>

{#if service && id}
  <Instance {namespace} {service} {id} />
{:else if service}
  <Service {namespace} {service} />
{:else}
  <List />
{/if}
