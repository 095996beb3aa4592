<!-- @component The search of `/`: pages, subjects, instances, keys and values. -->
<script lang="ts">
  import Magnifier from '@lucide/svelte/icons/search'
  import { Failure, type Key, type Match, type Subject } from '../lib/api'
  import { app, call, link } from '../lib/app.svelte'
  import { capital, count, matches, size } from '../lib/format'
  import { Live, sleep, spawn } from '../lib/live.svelte'
  import { nameOf, pageOf, registrationOf, selectorOf, service, withEffects } from '../lib/subjects'
  import Dialog from './Dialog.svelte'
  import Problem from './Problem.svelte'

  const { pages }: { pages: string[] } = $props()
  /** A search stops after this many further bytes or matches, until the user continues it. */
  const [ROUND_BYTES, ROUND_MATCHES] = [200e6, 50]
  const NAMED_MAX = 12
  const services = new Live('services/list', () => ({}))
  const configs = new Live('config/list', () => ({}))
  const nothing = () => ({ matches: [] as Match[], next: null as Key | null, keys: 0, bytes: 0 })

  let text = $state('')
  let prefix = $state('')
  const hosts = new Live('services/hosts', () => ({}))
  // Only its problem names a lost service or host.
  const problems = new Live('problems/list', () =>
    services.data ? { prefix: 'services/', without_services: false } : null,
  )
  const filter = () => (text && !prefix ? { filter: text } : null)
  const jobs = new Live('jobs/list', filter)
  const queues = new Live('queues/list', filter)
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

  const subjects = $derived.by(() => {
    const all: Subject[] = [
      ...(services.data?.rows ?? []).map(({ namespace, name }) => service(namespace, name)),
      ...withEffects(problems.data?.problems ?? []).flatMap(({ subject }) => (subject.namespace ? subject : [])),
      ...(configs.data?.names ?? []).map((name) => ({ kind: 'config' as const, name })),
      ...(hosts.data?.rows ?? []).map(({ namespace, name }) => ({ kind: 'host' as const, namespace, name })),
      ...(jobs.data?.rows ?? []).map(({ name }) => ({ kind: 'job' as const, name })),
      ...(queues.data?.rows ?? []).map(({ name }) => ({ kind: 'queue' as const, name })),
    ]
    return [...new Map(all.map((subject) => [selectorOf(subject), subject])).values()]
  })

  /** An exact name comes first, and then the names that begin with the text. */
  function rank({ name }: { name: string }) {
    const [own, wanted] = [name.toLowerCase(), text.trim().toLowerCase()]
    return own === wanted ? 0 : own.startsWith(wanted) ? 1 : 2
  }

  function ofSubject(subject: Subject) {
    const isConfig = subject.kind === 'config'
    const href = isConfig ? link('configuration', { namespace: subject.name }) : pageOf(subject)
    return {
      kind: isConfig ? 'Configuration' : capital(subject.kind),
      name: subject.name,
      note: subject.namespace ?? '',
      href,
    }
  }

  function ofInstance({ key }: Match) {
    const [, namespace = '', name = '', id] = key.match(/^services\/([^/\\]+)\/([^/\\]+)\/([^/\\]+)$/) ?? []
    if (!id || namespace.endsWith('.nodes') || !matches(text, id)) return []
    return { kind: 'Instance', name: id, note: name, href: registrationOf(service(namespace, name), id) }
  }

  const results = $derived.by(() => {
    const key = (name: Key, note: string) => ({ kind: 'Key', name, note, href: link('keys', { key: name }) })
    const named = [
      ...pages
        .filter((name) => matches(text, name))
        .map((name) => ({ kind: 'Page', name: capital(name), note: '', href: link(name) })),
      ...subjects.filter((subject) => text && matches(text, nameOf(subject))).map(ofSubject),
      ...found.matches.flatMap(ofInstance),
    ]
    return [
      ...(prefix ? [] : named.sort((a, b) => rank(a) - rank(b)).slice(0, NAMED_MAX)),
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
      placeholder="Search names, keys and values"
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
