<!-- @component Edits the items and the schema as one draft, which the backend checks while the user types. -->
<script lang="ts">
  import Braces from '@lucide/svelte/icons/braces'
  import File from '@lucide/svelte/icons/file'
  import Plus from '@lucide/svelte/icons/plus'
  import { type Configuration, Failure, type Publication } from '../../lib/api'
  import { app, call, type ConfigDraft, confirm, drafts, here, inEnvironment } from '../../lib/app.svelte'
  import { faultsOf } from '../../lib/faults'
  import { count, sh } from '../../lib/format'
  import { sleep, spawn } from '../../lib/live.svelte'
  import { languageOf } from '../../lib/value'
  import Editor from '../../parts/Editor.svelte'
  import Empty from '../../parts/Empty.svelte'
  import Problem from '../../parts/Problem.svelte'
  import Status from '../../parts/Status.svelte'
  import { audience, releaseForm } from './audience'

  const { namespace, config, mayPublish }: { namespace: string; config: Configuration; mayPublish: boolean } = $props()
  /** The schema's place in the address. No item begins with a slash. */
  const SCHEMA = '/schema'
  const draft = $derived(drafts.configs.get(namespace))
  const stored = $derived(new Map(config.items.map((item) => [item.path, item])))
  const paths = $derived([...new Set([...stored.keys(), ...(draft?.items.keys() ?? [])])].sort())
  const path = $derived(app.params.get('item') ?? paths[0])
  const newest = $derived(JSON.stringify(config.releases[0]))
  const hasRecipients = $derived(config.has_recipients)
  let error = $state.raw<Failure>()
  let isChecked = $state(false)
  const faults = $derived(faultsOf(error?.message ?? '', path ?? ''))

  function change(path: string, text: string | null) {
    const next = { basedOn: config.revision, ...draft, items: new Map(draft?.items) }
    if (path === SCHEMA) next.schema = text === (config.schema ?? '') ? undefined : (text ?? '')
    else if (text === (stored.get(path)?.text ?? null)) next.items.delete(path)
    else next.items.set(path, text)
    if (next.items.size || next.schema !== undefined) drafts.configs.set(namespace, next)
    else drafts.configs.delete(namespace)
    // An item that another client adds must not take the place of the edited one.
    if (!app.params.has('item')) location.replace(here({ item: path }))
  }

  function publication({ items, schema, basedOn }: ConfigDraft, readers: string, message = ''): Publication {
    return { namespace, items: Object.fromEntries(items), schema, based_on: basedOn, message, ...audience(readers) }
  }

  $effect(() => {
    void [newest, app.needsLogin]
    const checked = draft
    isChecked = false
    // A check would send a secret to the member while the user types it.
    if (!checked || hasRecipients) return void (error = undefined)
    return spawn(async (signal) => {
      const request = publication(checked, config.rollout ? '100%' : '')
      await sleep(300)
      const failure = await call('config/preview', request, signal).catch(Failure.of)
      if (!signal.aborted) [error, isChecked] = [failure ?? undefined, true]
    })
  })

  function review(draft: ConfigDraft) {
    const changes = [...draft.items].map(([path, after]) => ({ path, before: stored.get(path)?.text ?? null, after }))
    if (draft.schema !== undefined)
      changes.push({ path: 'Schema', before: config.schema, after: draft.schema.trim() ? draft.schema : null })
    // The user may have hidden the secrets again since the edit.
    for (const change of changes.filter(({ after }) => after !== null)) {
      if (stored.get(change.path)?.is_hidden || change.before === '***')
        Object.assign(change, { before: '***', after: '*** (changed; show the secrets to compare it)' })
    }
    confirm({
      title: `Publish to ${namespace}`,
      ...releaseForm(config, draft.typed),
      changes,
      button: 'Publish',
      canForce: true,
      async run({ message, readers }, force) {
        // The next attempt must not fall back to all readers.
        drafts.configs.set(namespace, { ...draft, typed: { message, readers } })
        await call('config/publish', { ...publication(draft, readers, message), force })
        drafts.configs.delete(namespace)
      },
      done: 'Published',
    })
  }

  const add = () =>
    confirm({
      title: 'Add an item',
      text: 'A path that ends with .json, .yaml, .toml, .properties or .env is a document. Any other holds one value.',
      fields: { item: { label: 'Path', placeholder: 'limits.yaml' } },
      button: 'Continue',
      run({ item }) {
        if (item.startsWith('/')) throw new Error('a path must not begin with a slash')
        if (!paths.includes(item)) change(item, '')
        location.hash = here({ item })
      },
    })
</script>

<div class="split">
  <nav class="card entries" aria-label="Items">
    {#each paths as item (item)}
      <a class="entry" href={here({ item })} aria-current={item === path}>
        <File /><span class="clip grow">{item}</span>
        {#if draft?.items.has(item)}<span class="tag warn">
            {draft.items.get(item) === null ? 'removed' : 'edited'}
          </span>{:else if stored.get(item)?.is_staged}<span class="tag accent">staged</span>{/if}
      </a>
    {/each}
    {#each config.staged_removals.filter((item) => !paths.includes(item)) as item (item)}
      <a class="entry" href={here({ tab: 'values', filter: item })}>
        <File /><span class="clip grow">{item}</span><span class="tag bad">removal staged</span>
      </a>
    {/each}
    <a class="entry" href={here({ item: SCHEMA })} aria-current={path === SCHEMA}>
      <Braces /><span class="grow">Schema</span>{#if draft?.schema !== undefined}<span class="tag warn">
          edited
        </span>{/if}
    </a>
    {#if mayPublish}<button class="entry" onclick={add}><Plus />Add an item</button>{/if}
  </nav>
  <div class="stack">
    {#if path === undefined}
      <Empty
        title="No items yet"
        text="Add one here, or from a shell."
        commands={[sh`folkmoot config set ${namespace} rps 100`]}
      />
    {:else}
      {const edited = $derived(path === SCHEMA ? draft?.schema : draft?.items.get(path))}
      {const isHidden = $derived(path === SCHEMA ? config.schema === '***' : stored.get(path)?.is_hidden)}
      {const isEncrypted = $derived(stored.get(path)?.is_encrypted)}
      {const text = $derived(
        (isHidden ? undefined : edited) ?? (path === SCHEMA ? config.schema : stored.get(path)?.text) ?? '',
      )}
      <section class="card">
        <header>
          <h2 class="mono">{path === SCHEMA ? 'JSON Schema' : path}</h2>
          {#if edited === null}
            <button class="small" onclick={() => change(path, stored.get(path)?.text ?? null)}>Keep</button>
          {:else if mayPublish && paths.includes(path) && (edited === undefined || !stored.has(path))}
            <button class="small" onclick={() => change(path, null)}>Remove</button>
          {/if}
        </header>
        {#key path}
          <Editor
            label="Item"
            {text}
            {faults}
            language={path === SCHEMA ? 'json' : languageOf(path)}
            onchange={mayPublish && !isHidden && !isEncrypted && !stored.get(path)?.is_binary && edited !== null
              ? (text) => change(path, text)
              : undefined}
          />
        {/key}
        {#if isEncrypted}
          <footer class="small">
            This item has encrypted secrets. Change its other values under <a
              href={here({ tab: 'values', filter: path })}
            >
              All values
            </a>, and a secret with <code>folkmoot config set</code>.
          </footer>
        {:else if isHidden}
          <footer class="small">This item has hidden secrets. Show them to {mayPublish ? 'edit' : 'read'} it.</footer>
        {:else if stored.get(path)?.is_binary}
          <footer class="small">
            This item isn’t valid UTF-8, so an edit here would change other bytes too. Save it as UTF-8, and publish it
            with <code>folkmoot config set</code>.
          </footer>
        {:else if mayPublish && hasRecipients}
          <footer class="small">
            Type no secret here: the console cannot encrypt it. Paste the output of
            <code>{inEnvironment(sh`folkmoot config encrypt ${namespace}`)}</code> instead.
          </footer>
        {:else if mayPublish && !draft}
          <footer class="small">Type to edit. Nothing changes until you publish.</footer>
        {/if}
      </section>
    {/if}
    {#if draft}
      {#if error?.code === 'CONFLICT'}
        <div class="notice warn row" role="alert">
          <span class="grow">
            <Status tone="warn" text="The configuration has changed since your edit began. Your text is kept." />
          </span>
          <button class="small" onclick={() => review({ ...draft, basedOn: config.revision })}>
            Compare and overwrite
          </button>
        </div>
      {:else}
        <Problem {error} />
      {/if}
      <div class="row">
        <span class="grow muted" role="status">
          {count(draft.items.size + Number(draft.schema !== undefined), 'unpublished change')}{isChecked && !error
            ? ', valid'
            : ''}
        </span>
        <button onclick={() => drafts.configs.delete(namespace)}>Discard</button>
        <button
          class="primary"
          disabled={isChecked && ['CONFLICT', 'INVALID_CONFIG'].includes(error?.code ?? '')}
          onclick={() => review(draft)}
        >
          Review
        </button>
      </div>
    {/if}
  </div>
</div>
