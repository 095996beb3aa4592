<!-- @component The main figures of a page. -->
<script lang="ts">
  const { tiles }: { tiles: [title: string, value: string, note: string, href?: string][] } = $props()
  /** A longer value, such as an address, gets a smaller font. */
  const SHORT_MAX = 14
</script>

<dl>
  {#each tiles as [title, value, note, href]}
    <div class="card">
      <dt class="muted small">{title}</dt>
      <dd class={['value', { long: value.length > SHORT_MAX }]}>
        {#if href}<a {href}>{value}</a>{:else}{value}{/if}
      </dd>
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
    position: relative;
    padding: var(--s3) var(--s4);
  }
  .value {
    font-size: var(--large);
    font-weight: 600;
    line-height: 1.3;
    overflow-wrap: anywhere;
  }
  .long {
    font-size: var(--normal);
    line-height: 1.8;
  }
  /* The whole tile is the link. */
  a::after {
    content: '';
    position: absolute;
    inset: 0;
  }
</style>
