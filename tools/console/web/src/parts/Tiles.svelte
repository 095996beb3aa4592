<!-- @component The main figures of a page. -->
<script lang="ts">
  import type { Tile } from '../lib/format'
  import Status from './Status.svelte'

  const { tiles }: { tiles: Tile[] } = $props()
  /** A longer value, such as an address, gets a smaller font. */
  const SHORT_MAX = 14
</script>

<dl>
  {#each tiles as [title, value, note, options]}
    {const { href, tone } = $derived(options ?? {})}
    <div class={['card', tone, { notice: tone }]}>
      <dt class="muted small">
        {#if tone}<Status {tone} text={title} />{:else}{title}{/if}
      </dt>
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
  .notice .value,
  .notice a {
    color: var(--tone);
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
