<!-- @component The search of `/`: pages, services, configurations, keys and values. -->
<script lang="ts">
  import Magnifier from '@lucide/svelte/icons/search'
  import { Failure, type Key, type Match } from '../lib/api'
  import { app, call, link } from '../lib/app.svelte'
  import { capital, count, matches, size } from '../lib/format'
  import { Live, sleep, spawn } from '../lib/live.svelte'
  import Dialog from './Dialog.svelte'
  import Problem from './Problem.svelte'

  const { pages }: { pages: string[] } = $props()
  /** A search stops after this many further bytes or matches, until the user continues it. */
  const [ROUND_BYTES, ROUND_MATCHES] = [200e6, 50]
  const NAMED_MAX = 5
  const services = new Live('services/list', () => ({}))
  const configs = new Live('config/list', () => ({}))
  const nothing = () => ({ matches: [] as Match[], next: null as Key | null, keys: 0, bytes: 0 })

  let text = $state('')
  let prefix = $state('')
  let found = $state.raw(nothing())
  let error = $state.raw<Failure>()
  let isRunning = $state(false)
  let selected = $state(0)
  let stop = () => {}

  async function search(signal: AbortSignal) {
    const start = found
    isRunning = true
    error = undefined
    await sleep(30)
    do {
      const step = await call('keys/search', { prefix, text, from: found.next }, signal).catch(Failure.of)
      if (signal.aborted) return
      if (step instanceof Failure) error = step
      else
        found = {
          matches: [...found.matches, ...step.matches],
          next: step.next,
          keys: found.keys + step.keys,
          bytes: found.bytes + step.bytes,
        }
    } while (
      !error &&
      found.next !== null &&
      found.bytes < start.bytes + ROUND_BYTES &&
      found.matches.length < start.matches.length + ROUND_MATCHES
    )
    isRunning = false
  }

  $effect(() => {
    found = nothing()
    selected = 0
    if (text || prefix) stop = spawn(search)
    void prefix
    return () => stop()
  })

  const results = $derived.by(() => {
    const named = <T extends { name: string }>(all: T[] = []) =>
      all.filter(({ name }) => text && !prefix && matches(text, name)).slice(0, NAMED_MAX)
    const key = (name: Key, note: string) => ({ kind: 'Key', name, note, href: link('keys', { key: name }) })
    return [
      ...pages
        .filter((name) => !prefix && matches(text, name))
        .map((name) => ({ kind: 'Page', name: capital(name), note: '', href: link(name) })),
      ...named(services.data?.rows).map(({ name, namespace }) => ({
        kind: 'Service',
        name,
        note: namespace,
        href: link('services', { namespace, service: name }),
      })),
      ...named(configs.data?.names.map((name) => ({ name }))).map(({ name }) => ({
        kind: 'Configuration',
        name,
        note: '',
        href: link('configuration', { namespace: name }),
      })),
      ...found.matches.map((match) =>
        key(match.key, match.excerpt?.replace(/[\p{C}\ufffd]+/gu, ' ') ?? 'value hidden'),
      ),
      ...(text && !isRunning && !found.matches.some((match) => match.key === prefix + text)
        ? [key(prefix + text, 'open by name, also if it was deleted')]
        : []),
    ]
  })

  // A fast typist presses Enter before the results arrive.
  let opensFirst = $state(false)
  $effect(() => {
    if (opensFirst && results.length) document.getElementById('result-0')?.click()
  })

  const onclose = () => (app.isSearching = false)

  function onkeydown(event: KeyboardEvent) {
    const step = { ArrowDown: 1, ArrowUp: -1, Enter: 0 }[event.key]
    opensFirst = step === 0 && !results.length
    if (step === undefined || !results.length) return
    event.preventDefault()
    selected = (selected + step + results.length) % results.length
    const option = document.getElementById(`result-${selected}`)
    if (step) option?.scrollIntoView({ block: 'nearest' })
    else option?.click()
  }
</script>

<Dialog label="Search" width={720} {onclose}>
  <div class="row query">
    <Magnifier />
    <input
      class="grow"
      role="combobox"
      aria-label="Search"
      aria-expanded="true"
      aria-controls="results"
      aria-activedescendant={results.length ? `result-${selected}` : undefined}
      placeholder="Search services, configuration, keys and values"
      spellcheck="false"
      autocomplete="off"
      bind:value={text}
      {onkeydown}
    />
    <button class="quiet" onclick={onclose}>Close</button>
  </div>
  <div class="entries" id="results" role="listbox" aria-label="Results">
    {#each results as { kind, name, note, href }, index}
      <a
        class="entry"
        id="result-{index}"
        role="option"
        tabindex="-1"
        aria-selected={index === selected}
        {href}
        onclick={onclose}
      >
        <span class="clip">{name.slice(0, 300)}</span><span class="clip note mono muted">{note}</span><span
          class="small muted"
        >
          {kind}
        </span>
      </a>
    {/each}
  </div>
  {#if error}<div class="pad"><Problem {error} /></div>{/if}
  <div class="row foot small muted">
    <span class="grow" role="status">
      {#if !text && !prefix}Arrows select, Enter opens, Esc closes{:else}{isRunning
          ? 'Searching:'
          : found.next === null && !error
            ? 'Searched all of'
            : 'Paused after'}
        {count(found.keys, 'key')}, {size(found.bytes)}{/if}
    </span>
    {#if !isRunning && found.next !== null}<button class="small" onclick={() => (stop = spawn(search))}>
        Continue
      </button>{/if}
    <input
      aria-label="Only keys with prefix"
      placeholder="Only keys with prefix"
      spellcheck="false"
      bind:value={prefix}
      {onkeydown}
    />
  </div>
</Dialog>

<style>
  .query,
  .foot {
    padding: var(--s2) var(--s4);
  }
  .query input {
    min-height: 36px;
    padding: 0;
    border: 0;
    outline: 0;
  }
  .foot input {
    min-height: 26px;
  }
  .entries {
    max-height: 55vh;
    border-block: 1px solid var(--line);
  }
  .entry {
    gap: var(--s3);
  }
  .note {
    flex: 1 1 0;
  }
</style>
