<!-- @component Shows the data of a call once it has arrived, below its error if it has one. -->
<script lang="ts" generics="T">
  import type { Snippet } from 'svelte'
  import type { Failure } from '../lib/api'
  import Problem from './Problem.svelte'

  const { from, children }: { from: { data: T | undefined; error: Failure | undefined }; children: Snippet<[T]> } =
    $props()
</script>

<Problem error={from.error} isStale={!!from.data} />
{#if from.data}
  {@render children(from.data)}
{:else if !from.error}
  <p class="muted pad" aria-busy="true">Loading…</p>
{/if}

<style>
  p {
    animation: appear 300ms step-end;
  }
  @keyframes appear {
    from {
      visibility: hidden;
    }
  }
</style>
