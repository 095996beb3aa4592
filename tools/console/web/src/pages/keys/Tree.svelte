<!-- @component One page of the keys and folders below `prefix`. -->
<script lang="ts">
  import Down from '@lucide/svelte/icons/chevron-down'
  import Right from '@lucide/svelte/icons/chevron-right'
  import File from '@lucide/svelte/icons/file'
  import { SvelteSet } from 'svelte/reactivity'
  import type { Key } from '../../lib/api'
  import { app, link } from '../../lib/app.svelte'
  import { keyBytes } from '../../lib/format'
  import { Live, type Trigger } from '../../lib/live.svelte'
  import Problem from '../../parts/Problem.svelte'
  import Tree from './Tree.svelte'

  const {
    prefix,
    from = null,
    selected,
    trigger,
  }: { prefix: Key; from?: Key | null; selected: Key; trigger: Trigger } = $props()
  /** Each open folder makes requests, and a key may have thousands of slashes. */
  const DEPTH_MAX = 12
  // svelte-ignore state_referenced_locally (the trigger never changes)
  const list = new Live('keys/list', () => ({ prefix, from }), trigger)
  const open = new SvelteSet<Key>()
  let showsMore = $state(false)
  // A write moves the start of each later page. Without its last keys, a page would drop the pages after it.
  let data = $state.raw<typeof list.data>()
  $effect.pre(() => {
    if (list.data) data = list.data
  })
  /** The entry that leads to the key in the address. If it's beyond this page, a further page begins there. */
  // svelte-ignore state_referenced_locally (a later selection must not move the list)
  const linked = selected.startsWith(prefix)
    ? selected.slice(0, selected.indexOf('/', prefix.length) + 1 || undefined)
    : ''
  const only = $derived(data?.children.length === 1 ? data.children[0] : undefined)

  $effect(() => {
    if (prefix.split('/').length <= DEPTH_MAX)
      open.add(only ?? selected.slice(0, selected.indexOf('/', prefix.length) + 1))
  })
</script>

{#if !prefix || !data}<Problem error={list.error} />{/if}
{#if data}
  <ul>
    {#each data.children as key (key)}
      {const name = $derived(key.slice(prefix.length, prefix.length + 200))}
      <li>
        {#if name && key.endsWith('/')}
          <button class="entry" aria-expanded={open.has(key)} onclick={() => open.delete(key) || open.add(key)}>
            {#if open.has(key)}<Down />{:else}<Right />{/if}<span class="clip">{name}</span>
          </button>
          {#if open.has(key)}<div><Tree prefix={key} {selected} {trigger} /></div>{/if}
        {:else}
          <a
            class="entry"
            href={link('keys', { key })}
            title={name}
            aria-current={key === selected}
            {@attach (entry) => void (key === linked && entry.scrollIntoView({ block: 'nearest' }))}
          >
            <File /><span class="clip">{name || '(the folder itself)'}</span>
          </a>
        {/if}
      </li>
    {:else}
      <li class="entry muted">{app.session?.readable ? 'No keys that you may read' : 'No keys yet'}</li>
    {/each}
  </ul>
  {#if data.next !== null}
    {#if showsMore}
      <Tree {prefix} from={data.next} {selected} {trigger} />
    {:else}
      <button class="quiet" onclick={() => (showsMore = true)}>Show more</button>
      {#if keyBytes(linked) >= keyBytes(data.next)}<Tree {prefix} from={linked} {selected} {trigger} />{/if}
    {/if}
  {/if}
{/if}

<style>
  div {
    margin-left: 15px;
    border-left: 1px solid var(--line);
  }
</style>
