<!-- @component The main figures of a page. -->
<script lang="ts">
  const { tiles }: { tiles: [title: string, value: string, note: string][] } = $props()
</script>

<dl>
  {#each tiles as [title, value, note]}
    <div class="card">
      <dt class="muted small">{title}</dt>
      <dd class="value clip">{value}</dd>
      <dd class="muted small">{note}</dd>
    </div>
  {/each}
</dl>

<style>
  dl {
    display: grid;
    grid-template-columns: repeat(auto-fit, minmax(150px, 1fr));
    gap: var(--s4);
  }
  div {
    padding: var(--s3) var(--s4);
  }
  .value {
    font-size: var(--large);
    font-weight: 600;
  }
</style>
