<!-- @component The changed lines of two texts. A missing text is null. -->
<script lang="ts">
  import { structuredPatch } from 'diff'
  import type { ItemChange } from '../lib/api'
  import { count } from '../lib/format'

  const { path, before, after }: ItemChange = $props()
  const LINES_MAX = 500
  const COLUMNS = 300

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

  /** Splits a line around the part in which it differs from its counterpart. */
  function split(line: string, index: number): string[] {
    const [step, sign] = line[0] === '-' ? [1, '+'] : [-1, '-']
    const other = lines[index + step] ?? ''
    if (!'+-'.includes(line.charAt(0)) || other[0] !== sign) return [line.slice(1)]
    let [start, end] = [1, 0]
    while (start < line.length && line[start] === other[start]) start++
    while (start + end < Math.min(line.length, other.length) && line.at(-1 - end) === other.at(-1 - end)) end++
    return [line.slice(1, start), line.slice(start, line.length - end), line.slice(line.length - end)]
  }

  const shorten = (text: string) =>
    text.length > 3 * COLUMNS
      ? `${text.slice(0, COLUMNS)} [${count(text.length - 2 * COLUMNS, 'character')} not shown] ${text.slice(-COLUMNS)}`
      : text
</script>

<section class="card">
  <header>
    <span class="mono clip">{path}</span>{#if before === null}<span class="tag ok">
        added
      </span>{:else if after === null}<span class="tag bad">removed</span>{/if}
  </header>
  {#each lines.slice(0, LINES_MAX) as line, index}
    {const [start, changed, end] = $derived(split(line, index).map(shorten))}
    <svelte:element this={line[0] === '+' ? 'ins' : line[0] === '-' ? 'del' : 'div'} class="line mono">
      <b>{line[0]}</b><span class="grow">{start}<mark>{changed}</mark>{end}</span>
    </svelte:element>
  {:else}
    <p class="pad muted">{after?.includes('***') ? 'A hidden secret changes.' : 'No visible difference.'}</p>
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
  mark {
    background: color-mix(in srgb, var(--text) 14%, transparent);
    color: inherit;
  }
</style>
