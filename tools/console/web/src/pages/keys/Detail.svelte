<!-- @component One key: its value or its draft, and its history. -->
<script lang="ts">
  import { type Calls, Failure, type Key, type Version } from '../../lib/api'
  import { app, call, confirm, drafts, here, type KeyDraft, link, mayWrite } from '../../lib/app.svelte'
  import { sh, size } from '../../lib/format'
  import { changes, Live } from '../../lib/live.svelte'
  import { fromBase64, fromHex, languageOf, render, toBase64, toHex, toText, viewsOf } from '../../lib/value'
  import Diff from '../../parts/Diff.svelte'
  import Editor from '../../parts/Editor.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Problem from '../../parts/Problem.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import Time from '../../parts/Time.svelte'
  import Value from './Value.svelte'

  const { key }: { key: Key } = $props()
  let reveal = $state(false)
  let error = $state.raw<Failure>()
  const until = $derived(Number(app.params.get('until')))
  const newest = new Live(
    'keys/history',
    () => ({ key, until: 0, reveal }),
    changes(() => key),
  )
  const older = new Live('keys/history', () => (until ? { key, until, reveal } : null))
  const history = $derived(until ? older : newest)
  const last = $derived(newest.data?.versions[0])
  const current = $derived(last?.size_bytes === null ? undefined : last)
  const revision = $derived(current?.revision ?? 0)
  const value = $derived(current?.value ?? null)
  const language = $derived(languageOf(viewsOf(key, fromBase64(value ?? ''))[0]))
  const draft = $derived(drafts.keys.get(key))
  /** An edit of a stored value begins with its text, secrets included. */
  const isDraftHidden = $derived(!!draft?.basedOn && !reveal && newest.data?.is_hidden !== false)
  const namespace = $derived(key.match(/^config\/([^/]+)\/(items\/|values\/|releases\/|head|schema$)/)?.[1])

  const versions = $derived(history.data?.versions ?? [])
  const wanted = $derived(Number(app.params.get('revision')))
  const index = $derived(wanted ? versions.findIndex((version) => version.revision === wanted) : 0)
  const before = $derived(versions[index + 1]?.value ?? null)
  const after = $derived(versions[index]?.value ?? null)

  const readable = (base64: string | null) => (base64 === null ? null : render(fromBase64(base64)))
  const compare = async (before: string | null, after: string | null) => [
    { path: key, before: await readable(before), after: await readable(after) },
  ]
  /** Binds a write to the revision that the user sees now, and not to that at the time of the confirmation. */
  const write =
    (change: Calls['keys/write'][0]['change'], based_on = revision) =>
    () =>
      call('keys/write', { key, based_on, change })

  function edit() {
    const bytes = fromBase64(value ?? '')
    const text = toText(bytes)
    drafts.keys.set(key, { text: text ?? toHex(bytes), isHex: text === undefined, basedOn: revision })
  }

  function review({ text, isHex, basedOn }: KeyDraft) {
    try {
      const put = toBase64(isHex ? fromHex(text) : new TextEncoder().encode(text))
      error = undefined
      confirm({
        title: 'Save this change',
        text: newest.data?.is_hidden
          ? 'It replaces the hidden value.'
          : current?.lease
            ? 'The key keeps its lease.'
            : undefined,
        changes: compare(value, put),
        button: 'Save',
        run: () => write({ put }, basedOn)().then(() => drafts.keys.delete(key)),
        done: 'Saved',
      })
    } catch (thrown) {
      error = Failure.of(thrown)
    }
  }

  const restore = (version: Version) =>
    confirm({
      title: `Restore revision ${version.revision}`,
      text: `The key gets this value again, as a new change.${version.lease ? ' It expires with the lease of that version.' : current?.lease ? ' It loses its lease, and no longer expires.' : ''}`,
      changes: newest.data?.is_hidden || history.data?.is_hidden ? undefined : compare(value, version.value),
      command: version.time_ms ? () => sh`folkmoot undo --rev ${version.revision} -- ${{ key }}` : undefined,
      button: 'Restore',
      run: write({ restore: version.revision }),
      done: 'Restored',
    })

  const remove = () =>
    confirm({
      title: `Delete ${key}`,
      text: current?.time_ms
        ? 'You can restore it until the next compaction.'
        : 'The console may be unable to restore it.',
      command: () => sh`folkmoot delete -- ${{ key }}`,
      button: 'Delete',
      isDangerous: true,
      run: write('delete'),
      done: 'Deleted',
    })
</script>

{#if namespace}
  <p class="notice accent">
    This key belongs to <a href={link('configuration', { namespace })}>a configuration</a>. A change on this page skips
    its schema.
  </p>
{/if}
{#if draft && newest.data && draft.basedOn !== revision}
  <div class="notice warn row" role="alert">
    <span class="grow">
      <Status
        tone="warn"
        text={draft.basedOn
          ? `${last?.author || 'Another client'} has changed this key since your edit began. Your text is kept.`
          : 'This key exists already.'}
      />
    </span>
    <button class="small" disabled={isDraftHidden} onclick={() => review({ ...draft, basedOn: revision })}>
      Compare and overwrite
    </button>
  </div>
{/if}
<Problem error={(draft && error) ?? (until ? newest.error : undefined)} />
<section class="card">
  <header>
    <h2 class="mono">{key.slice(0, 1000)}</h2>
    {#if reveal || newest.data?.is_hidden || history.data?.is_hidden}<button
        class="small"
        onclick={() => (reveal = !reveal)}
      >
        {reveal ? 'Hide' : 'Show'} secret
      </button>{/if}
    {#if draft}
      <button class="small" onclick={() => drafts.keys.delete(key)}>Discard</button>
      <button
        class="small primary"
        disabled={!newest.data || isDraftHidden || draft.basedOn !== revision}
        onclick={() => review(draft)}
      >
        Review
      </button>
    {:else if newest.data && mayWrite(key)}
      {#if !current || value !== null}<button class="small" onclick={edit}>{current ? 'Edit' : 'Create'}</button>{/if}
      {#if current}<button class="small bad" onclick={remove}>Delete</button>{/if}
    {/if}
  </header>
  {#if isDraftHidden}
    {#if newest.data}<p class="pad muted">Your edit is kept, and hidden with its secret.</p>{/if}
  {:else if draft}
    <Editor
      label="New value"
      hasFocus
      text={draft.text}
      language={draft.isHex ? 'text' : language}
      onchange={(text) => drafts.keys.set(key, { ...draft, text })}
    />
  {:else if current && value !== null}
    <Value {key} {value}>
      {size(current.size_bytes ?? 0)} · revision {revision}{current.lease ? ` · lease ${current.lease}` : ''}
    </Value>
  {:else if newest.data}
    <p class="pad muted">
      {current
        ? 'The value may hold a secret, and is hidden.'
        : last
          ? 'This key was deleted.'
          : 'This key does not exist.'}
    </p>
  {/if}
</section>
<Loaded from={history}>
  {#snippet children({ end, is_hidden })}
    <section class="card">
      <header>
        <h2>History</h2>
        {#if until}<a href={here({ until: 0, revision: 0 })}>Newest</a>{/if}
        {#if end === 'limit'}<a
            href={here({ revision: 0, until: versions.at(-1)!.revision - Number(versions.length === 1) })}
          >
            Older
          </a>{/if}
      </header>
      <Table
        label="History"
        titles={['Revision', 'Time', 'Author', '>Size', 'Actions']}
        rows={versions}
        id={(version) => version.revision}
        selected={versions[index]?.revision}
        portion={5}
        empty="No changes are recorded."
      >
        {#snippet cells(version)}
          <td><a href={here({ revision: version.revision })}>{version.revision}</a></td>
          <td><Time ms={version.time_ms} /></td>
          <td>{version.author || (version.size_bytes === null && version.lease ? 'end of its lease' : '–')}</td>
          <td class="end">{version.size_bytes === null ? 'deleted' : size(version.size_bytes)}</td>
          <td class="end">
            {#if version.revision === revision}<span class="tag accent">
                current
              </span>{:else if version.size_bytes !== null && mayWrite(key)}<button onclick={() => restore(version)}>
                Restore
              </button>{/if}
          </td>
        {/snippet}
      </Table>
      {#if end === 'compaction'}<footer class="small">
          The store was compacted, so any earlier versions are gone.
        </footer>{/if}
    </section>
    {#if end === 'limit' && wanted !== until && (index < 0 || !versions[index + 1])}
      <p><a href={here({ until: wanted })}>Load the changes of revision {wanted}</a></p>
    {:else if index >= 0 && versions.length > 1 && !is_hidden && (versions[index + 1] || end === 'start')}
      {#await compare(before, after) then [change]}<Diff
          {...change!}
          path="Revision {versions[index]?.revision}"
        />{/await}
    {/if}
  {/snippet}
</Loaded>
