<!-- @component The changed lines of two texts. A missing text is null. -->
<script lang="ts">
  import { structuredPatch } from 'diff'
  import type { ItemChange } from '../lib/api'
  import { count } from '../lib/format'

  const { path, before, after }: ItemChange = $props()
  const LINES_MAX = 500
  const COLUMNS_MAX = 1000

  const lines = $derived.by(() => {
    // The patch remarks on a missing last line break. It matters only if it has changed.
    const end = before?.endsWith('\n') || after?.endsWith('\n') ? '' : '\n'
    const [old = '', now = ''] = [before, after].map((text) => (text === null ? '' : text + end))
    const patch = structuredPatch('', '', old, now, '', '', { context: 3, timeout: 300 })
    const all = (sign: string, text: string) => (text ? text.split('\n').map((line) => sign + line) : [])
    return (
      patch?.hunks.flatMap((hunk) => (hunk.newStart > 1 ? [`⋯line ${hunk.newStart}`] : []).concat(hunk.lines)) ??
      all('-', old).concat(all('+', now))
    )
  })

  /** Shortens a long line to the part around its first difference from the line that it replaces. */
  function excerpt(line: string, index: number): string {
    if (line.length <= COLUMNS_MAX) return line.slice(1)
    const other = lines[line[0] === '-' ? index + 1 : index - 1] ?? ''
    let at = 1
    while (at < line.length && line[at] === other[at]) at++
    const from = Math.max(1, at - 100)
    return `${from > 1 ? '…' : ''}${line.slice(from, from + COLUMNS_MAX)}…`
  }
</script>

<section class="card">
  <header>
    <span class="mono clip">{path}</span>{#if before === null}<span class="tag ok">
        added
      </span>{:else if after === null}<span class="tag bad">removed</span>{/if}
  </header>
  {#each lines.slice(0, LINES_MAX) as line, index}
    <svelte:element this={line[0] === '+' ? 'ins' : line[0] === '-' ? 'del' : 'div'} class="line mono">
      <b>{line[0]}</b><span class="grow">{excerpt(line, index)}</span>
    </svelte:element>
  {:else}
    <p class="pad muted">No visible difference.</p>
  {/each}
  {#if lines.length > LINES_MAX}<footer>{count(lines.length - LINES_MAX, 'more line')} not shown</footer>{/if}
</section>

<style>
  .line {
    display: flex;
    padding: 1px var(--s4);
    color: var(--muted);
    text-decoration: none;
    white-space: pre-wrap;
  }
  b {
    flex: none;
    width: var(--s4);
    user-select: none;
  }
  ins.line {
    background: color-mix(in srgb, var(--ok) 14%, var(--card));
    color: var(--text);
  }
  del.line {
    background: color-mix(in srgb, var(--bad) 12%, var(--card));
    color: var(--text);
  }
</style>
