<script lang="ts">
  import { app } from '../lib/app.svelte'
  import { age } from '../lib/format'

  const { ms }: { ms: number | null } = $props()
</script>

{#if ms}<span title={new Date(ms).toLocaleString()}>{age(app.now - ms)}</span>{:else}<span class="muted">
    not recorded
  </span>{/if}
