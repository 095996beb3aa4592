<script lang="ts">
  import { app, confirm, drafts, link, param } from '../lib/app.svelte'
  import { changes, Live } from '../lib/live.svelte'
  import { eventsOf } from '../lib/subjects'
  import Empty from '../parts/Empty.svelte'
  import Loaded from '../parts/Loaded.svelte'
  import List from './configuration/List.svelte'
  import Namespace from './configuration/Namespace.svelte'

  const trigger = changes(() => 'config/')
  const list = new Live('config/list', () => ({}), trigger)
  const namespace = $derived(app.params.get('namespace'))
  const names = $derived(
    [...new Set([...(list.data?.names ?? []), ...drafts.configs.keys(), ...(namespace ? [namespace] : [])])].sort(),
  )
  const filter = param('filter')
  const open = (namespace: string) => (location.hash = link('configuration', { namespace }))

  const create = () =>
    confirm({
      title: 'New namespace',
      text: 'A namespace holds the configuration of one service. It exists from its first release.',
      fields: { name: { label: 'Name', placeholder: 'shop' } },
      button: 'Continue',
      run: ({ name }) => open(name),
    })
</script>

<div class="row">
  <h1>
    {#if namespace}<a class="muted" href={link('configuration')}>Configuration /</a>{:else}Configuration{/if}
  </h1>
  {#if namespace}
    <select aria-label="Namespace" bind:value={() => namespace, open}>
      {#each names as name (name)}<option value={name}>
          {name.slice(0, 60)}{drafts.configs.has(name) ? ' (edited)' : ''}
        </option>{/each}
    </select>
  {/if}
  <span class="grow muted">{list.data?.is_partial ? 'The list shows only the first namespaces.' : ''}</span>
  {#if namespace}
    <a class="related" href={eventsOf({ kind: 'config', name: namespace })}>Events</a>
  {:else}
    <input type="search" aria-label="Filter" placeholder="Filter" bind:value={filter.value} />
  {/if}
  {#if !app.session?.is_read_only && app.session?.writable?.length !== 0}<button onclick={create}>
      New namespace
    </button>{/if}
</div>
{#each namespace ? [namespace] : [] as own (own)}
  <Namespace namespace={own} {trigger} />
{:else}
  <Loaded from={list}>
    {#each drafts.configs.keys() as name}
      <p>Unpublished changes: <a href={link('configuration', { namespace: name })}>{name}</a></p>
    {/each}
    {#if list.data?.names.length}
      <List filter={filter.value} {trigger} />
    {:else}
      <Empty
        title={app.session?.readable ? 'No configuration that you may read' : 'No configuration yet'}
        text="Each change is a release that you can stage and take back."
        commands={["folkmoot config set shop rps 100 -m 'first release'"]}
      />
    {/if}
  </Loaded>
{/each}

<style>
  select {
    min-width: 140px;
    margin-left: var(--s2);
    font-weight: 600;
  }
</style>
