<script lang="ts">
  import { app, confirm, drafts, link } from '../lib/app.svelte'
  import { every } from '../lib/live.svelte'
  import Empty from '../parts/Empty.svelte'
  import Detail from './keys/Detail.svelte'
  import Tree from './keys/Tree.svelte'

  const key = $derived(app.params.get('key') ?? '')
  const trigger = every(700)

  const create = () =>
    confirm({
      title: 'New key',
      text: 'Write a byte that is not text as \\xNN, and a backslash as \\\\.',
      fields: { key: { label: 'Key', value: key.slice(0, key.lastIndexOf('/') + 1) } },
      button: 'Continue',
      run({ key }) {
        if (!drafts.keys.has(key)) drafts.keys.set(key, { text: '', isHex: false, basedOn: 0 })
        location.hash = link('keys', { key })
      },
    })
</script>

<div class="row">
  <h1 class="grow">Keys</h1>
  <button onclick={() => (app.isSearching = true)}>Search keys and values</button>
  {#if !app.session?.is_read_only && app.session?.writable?.length !== 0}<button class="primary" onclick={create}>
      New key
    </button>{/if}
</div>
<div class="split">
  <nav class="card entries" aria-label="Keys"><Tree prefix="" selected={key} {trigger} /></nav>
  <div class="stack">
    {#each [...drafts.keys.keys()].filter((other) => other !== key) as other}
      <p class="notice warn">Unsaved edit of <a href={link('keys', { key: other })}>{other}</a></p>
    {/each}
    <!-- Unlike with a key block, a dialog that outlives its page keeps its own key. -->
    {#each key ? [key] : [] as own (own)}
      <Detail key={own} />
    {:else}
      <Empty
        title="Select a key"
        text="You see its value and each of its changes. This command adds one:"
        commands={['folkmoot put greeting hello']}
      />
    {/each}
  </div>
</div>
