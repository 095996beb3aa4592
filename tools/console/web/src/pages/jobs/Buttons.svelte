<!-- @component The actions for one job. Only a job without a replica can be deleted, and only one with a replica run. -->
<script lang="ts">
  import type { Job } from '../../lib/api'
  import { mayWrite } from '../../lib/app.svelte'
  import { toKey } from '../../lib/format'
  import { prefixOf } from '../../lib/subjects'
  import { change, type JobAction, labelOf } from './actions'

  const { name, job }: { name: string; job: Job } = $props()
  const offered: JobAction[] = $derived([job.is_paused ? 'resume' : 'pause', job.replicas ? 'run' : 'delete'])
</script>

{#if mayWrite(toKey(prefixOf({ kind: 'job', name })))}
  {#each offered as action (action)}
    <button type="button" onclick={() => change(action, name)}>{labelOf(action)}</button>{' '}
  {/each}
{/if}
