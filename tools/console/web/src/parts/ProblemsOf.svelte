<!-- @component The problems that belong on one page, or the reason why they are unknown. -->
<script lang="ts">
  import type { Subject } from '../lib/api'
  import type { Live } from '../lib/live.svelte'
  import ProblemList from './ProblemList.svelte'
  import Status from './Status.svelte'

  const { from, where }: { from: Live<'problems/list'>; where: (subject: Subject) => boolean } = $props()
  // A part of the store that could not be checked may hide a problem of this page.
  const problems = $derived(from.data?.problems.filter(({ subject }) => subject.kind === 'store' || where(subject)))
</script>

{#if from.error}<Status tone="warn" text="The problems could not be read: {from.error.message}" />{/if}
<ProblemList problems={problems ?? []} omitted={from.data?.omitted} />
