<!-- @component Shows the page's environment, and leads to the others. It is hidden while there is none. -->
<script lang="ts">
  import { app, link } from '../lib/app.svelte'
  import { environment, linkInto } from '../lib/environment'
  import { every, Live } from '../lib/live.svelte'

  const own = environment()
  const args = () => (app.session ? { ranges: app.session.readable_environments } : null)
  const list = new Live('environments/list', args, every(10_000), { isHeavy: true })
  $effect(() => {
    if (list.data) app.environments = list.data.names
  })
  const isUnknown = $derived(!!own && !list.data?.is_partial && app.environments?.includes(own) === false)
  const names = $derived([...new Set([...(app.environments ?? []), own])].filter(Boolean).sort())

  function onchange({ currentTarget: select }: { currentTarget: HTMLSelectElement }) {
    const chosen = select.value
    // The user may stay for the sake of unsaved edits, and the picker must then still be right.
    select.value = own
    // The other parameters name things of this environment.
    location.assign(linkInto(chosen, link(app.page === 'instance' ? 'overview' : app.page)))
  }
</script>

{#if app.hasEnvironments}
  <div>
    <label class="small">
      <span class="muted">Environment</span>
      <select class={{ selected: own }} value={own} {onchange}>
        <option value="">(none)</option>
        {#each names as name (name)}<option value={name}>{name}</option>{/each}
        {#if list.data?.is_partial}<option disabled>More are not listed</option>{/if}
      </select>
    </label>
    {#if isUnknown}<p class="small muted">It has no keys that you may read.</p>{/if}
  </div>
{/if}

<style>
  div {
    min-width: 0;
  }
  select {
    width: 100%;
    font-size: 0.875rem;
    text-overflow: ellipsis;
  }
  .selected {
    border-color: var(--accent);
    color: var(--accent);
    font-weight: 600;
  }
  option {
    color: var(--text);
    font-weight: 400;
  }
  @media (max-width: 860px) {
    div {
      flex: 100%;
      order: 1;
    }
  }
</style>
