<!-- @component A time as its distance from now. `withClock` adds the browser's local time. -->
<script lang="ts">
  import { app } from '../lib/app.svelte'
  import { age, clock } from '../lib/format'

  const { ms, withClock = false }: { ms?: number | null; withClock?: boolean } = $props()
</script>

{#if !ms}
  <span class="muted">not recorded</span>
{:else if withClock}
  <span title={new Date(ms).toString()}>
    {clock(ms, app.now)} <span class="muted small">({age(app.now - ms)})</span>
  </span>
{:else}
  <span title={new Date(ms).toLocaleString()}>{age(app.now - ms)}</span>
{/if}
