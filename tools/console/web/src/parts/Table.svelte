<!-- @component A table that renders its rows in portions. A title that begins with `>` is aligned to the right. -->
<script lang="ts" generics="T">
  import type { Snippet } from 'svelte'
  import { number } from '../lib/format'

  type Props = {
    label: string
    titles: string[]
    rows: T[]
    cells: Snippet<[T]>
    id: (row: T) => unknown
    selected?: unknown
    portion?: number
    empty?: string
  }
  const {
    label,
    titles,
    rows,
    cells,
    id,
    selected,
    portion = 100,
    empty = 'Nothing matches the filter.',
  }: Props = $props()
  /** On a phone, a row is a block, and each cell shows the title of its column. */
  const labels = $derived(
    titles.map((title, at) => `--title-${at + 1}: "${title === 'Actions' ? '' : title.replace('>', '')}"`).join(';'),
  )
  let portions = $state(1)
  const shown = $derived.by(() => {
    // A row keeps its buttons while others come and go. Clients choose the ids, so they may repeat.
    const seen = new Map<unknown, T>()
    for (const row of rows.slice(0, portions * portion)) seen.set(seen.has(id(row)) ? Symbol() : id(row), row)
    return [...seen]
  })
</script>

{#if rows.length}
  <!-- svelte-ignore a11y_no_noninteractive_tabindex (the keyboard must be able to scroll it) -->
  <div role="region" aria-label={label} tabindex="0">
    <table style={labels}>
      <thead>
        <tr>
          {#each titles as title}<th class={{ end: title[0] === '>' }}>
              <span class={{ unseen: title === 'Actions' }}>{title.replace('>', '')}</span>
            </th>{/each}
        </tr>
      </thead>
      <tbody>
        {#each shown as [key, row] (key)}<tr class={{ selected: key === selected }}>{@render cells(row)}</tr>{/each}
      </tbody>
    </table>
  </div>
{:else}
  <p class="pad muted">{empty}</p>
{/if}
{#if shown.length < rows.length}
  <footer class="row small">
    <span class="grow">{number(shown.length)} of {number(rows.length)}</span><button
      class="small"
      onclick={() => (portions *= 2)}
    >
      Show more
    </button>
  </footer>
{/if}

<style>
  div {
    position: relative;
    overflow-x: auto;
    outline-offset: -2px;
  }
</style>
