<script lang="ts">
  import { app } from '../lib/app.svelte'
  import Job from './jobs/Job.svelte'
  import List from './jobs/List.svelte'

  const name = $derived(app.params.get('job'))
</script>

{#if name}<Job {name} />{:else}<List />{/if}
