<!-- @component One configuration: its rollout, and the tabs for settings, items, values, releases and readers. -->
<script lang="ts">
  import { untrack } from 'svelte'
  import type { Configuration, Release } from '../../lib/api'
  import { app, call, confirm, here, link, mayWrite } from '../../lib/app.svelte'
  import { capital, count, sh, toKey } from '../../lib/format'
  import { Live, type Trigger } from '../../lib/live.svelte'
  import Empty from '../../parts/Empty.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Process from '../../parts/Process.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import Time from '../../parts/Time.svelte'
  import { audience, audienceOptions } from './audience'
  import Items from './Items.svelte'
  import { countInstances, readerTones } from './readers'
  import Releases from './Releases.svelte'
  import Settings from './Settings.svelte'
  import Values from './Values.svelte'

  /** A summary, for the page of a service, has only the release and the settings. */
  type Props = { namespace: string; trigger: Trigger; isSummary?: boolean }
  const { namespace, trigger, isSummary = false }: Props = $props()
  let reveal = $state(false)
  const prefix = $derived(toKey(`config/${namespace}/`))
  // svelte-ignore state_referenced_locally (the trigger never changes)
  const live = new Live('config/get', () => ({ namespace, reveal }), trigger, { isHeavy: isSummary })
  const mayPublish = $derived(mayWrite(`${prefix}head`))
  /** Decided once, so that a reader that starts or stops doesn't change the page. */
  let firstTab = $state<string>()
  const tab = $derived(app.params.get('tab') ?? (app.params.has('item') ? 'items' : firstTab))
  const urgency = ['rejected', 'lagging', 'current', 'gone']

  const conclude = ({ state, rollout }: Configuration, action: 'promote' | 'abort') =>
    confirm({
      title: `${capital(action)} release ${rollout!.number}`,
      text:
        action === 'promote' ? 'All readers receive these changes.' : 'Its readers return to the items of all others.',
      changes: call('config/review', { namespace, action, reveal }),
      button: capital(action),
      command: () => sh`folkmoot config ${action} ${namespace}`,
      run: () => call('config/conclude', { namespace, seen: state, message: '', action }),
      done: action === 'promote' ? 'Promoted' : 'Aborted',
    })

  /** Returns the release that a retry would clear: that of the rollout, or the newest one for all readers. */
  function failedRelease({ rollout, releases }: Configuration) {
    const current = [rollout, releases.find(({ kind }) => kind !== 'rollout')]
    return current.find((release) => release?.state === 'failed' || release?.rejected_by)
  }

  const undo = ({ state }: Configuration) =>
    confirm({
      title: 'Roll back',
      text: 'Readers return to the values from before the last change.',
      changes: call('config/review', { namespace, action: 'undo', reveal }),
      button: 'Roll back',
      command: () => sh`folkmoot config rollback ${namespace}`,
      run: () => call('config/conclude', { namespace, seen: state, message: '', action: 'undo' }),
      done: 'Rolled back',
    })

  $effect.pre(() => {
    const config = live.data
    if (!config) return
    firstTab ??= config.has_model ? 'settings' : 'items'
    // A success must not stand beside the failure that has followed it.
    const isRejected = failedRelease(config) || config.readers.some(({ state }) => state === 'rejected')
    untrack(() => {
      if (isRejected && app.completed.message === 'Published') app.completed = { message: '' }
    })
  })

  const retry = ({ state }: Configuration, { number }: Release) =>
    confirm({
      title: `Retry release ${number}`,
      text: 'Its readers try it again. Do this once you have fixed a cause outside the configuration.',
      button: 'Retry',
      command: () => sh`folkmoot config retry ${namespace}`,
      run: () => call('config/conclude', { namespace, seen: state, message: '', action: 'retry' }),
      done: 'Readers will try it again',
    })

  const retarget = ({ revision, rollout }: Configuration) =>
    confirm({
      title: 'Change the readers of the rollout',
      text: 'A larger share keeps the earlier readers.',
      fields: { readers: { label: 'Readers', value: rollout!.target, placeholder: 'zone=eu 50%' } },
      button: 'Apply',
      command: ({ readers }) => sh`folkmoot config rollout ${namespace}` + audienceOptions(readers),
      run: ({ readers }) =>
        call('config/publish', { namespace, items: {}, based_on: revision, message: '', ...audience(readers) }),
      done: 'Rollout changed',
    })
</script>

{#snippet rollBack(config: Configuration, primary = true)}
  <!-- A second rollback would publish the bad values again. -->
  {#if mayPublish && config.releases.length > 1 && config.releases[0]?.kind !== 'rollback'}
    <button class={['small', { primary }]} onclick={() => undo(config)}>Roll back</button>
  {/if}
{/snippet}

<Loaded from={live}>
  {#snippet children(config)}
    {const { rollout, readers } = $derived(config)}
    {const rejecting = $derived(readers.filter(({ state }) => state === 'rejected'))}
    {const failed = $derived(failedRelease(config))}
    {#if rollout}
      {const total = $derived(countInstances(readers))}
      {const others = $derived(countInstances(readers.filter(({ release }) => release !== rollout.number)))}
      <div class="notice accent row">
        <p class="grow">
          <strong>Release {rollout.number} is staged for {rollout.target}.</strong>
          It runs on {total - others} of {count(total, 'reader')}.
        </p>
        {#if mayPublish}
          <button class="small" onclick={() => retarget(config)}>Change readers</button>
          <button class="small" onclick={() => conclude(config, 'abort')}>Abort</button>
          <button class="small primary" onclick={() => conclude(config, 'promote')}>Promote</button>
        {/if}
      </div>
    {/if}
    {#if failed}
      <div class="notice bad row">
        <span class="grow">
          <Status
            tone="bad"
            text="Release {failed.number} failed on {failed.rejected_by}: {failed.reason.slice(0, 300)}"
          />
        </span>
        {#if mayPublish}<button class="small" onclick={() => retry(config, failed)}>Retry</button>{/if}
        {@render rollBack(config)}
      </div>
    {:else if rejecting[0]}
      <div class="notice bad row">
        <span class="grow">
          <Status
            tone="bad"
            text="{count(countInstances(rejecting), 'reader')} rejected the newest release. {rejecting[0]
              .id}: {rejecting[0].reason.slice(0, 300)}"
          />
        </span>
        {@render rollBack(config)}
      </div>
    {/if}
    {#if isSummary}
      {const newest = $derived(config.releases[0])}
      {const current = $derived(countInstances(readers.filter(({ state }) => state === 'current')))}
      <Settings {namespace} {config} {reveal} {mayPublish} {trigger} isSummary>
        {#if newest}
          <p class="muted">
            <a href={link('configuration', { namespace, tab: 'releases' })}>Release {newest.number}</a>,
            <Time ms={newest.time_ms} />{#if readers.length}, on {current} of {count(
                countInstances(readers),
                'reader',
              )}{/if}
          </p>
        {/if}
        {#if !rollout && !failed && !rejecting.length}{@render rollBack(config, false)}{/if}
      </Settings>
    {:else}
      {@render tabs(config)}
    {/if}
  {/snippet}
</Loaded>

{#snippet tabs(config: Configuration)}
  {const { readers } = $derived(config)}
  <nav class="row" aria-label="Configuration">
    {#each ['settings', 'items', 'values', 'releases', 'readers'] as const as name}
      <a href={here({ tab: name })} aria-current={name === tab}>
        {capital(name)}
        {#if name !== 'values' && name !== 'settings'}<span class="tag">{config[name].length}</span>{/if}
      </a>
    {/each}
    <span class="grow"></span>
    <button class="quiet" disabled={!reveal && !!live.error} onclick={() => (reveal = !reveal)}>
      {reveal ? 'Hide' : 'Show'} secrets
    </button>
  </nav>
  {#if tab === 'releases'}
    <Releases {namespace} {config} {reveal} {mayPublish} />
  {:else if tab === 'settings'}
    <Settings {namespace} {config} {reveal} {mayPublish} {trigger} />
  {:else if tab === 'values'}
    <Values {namespace} {config} {reveal} {mayPublish} {trigger} />
  {:else if tab !== 'readers'}
    <Items {namespace} {config} {mayPublish} />
  {:else if readers.length}
    <section class="card">
      <Table
        label="Readers"
        titles={['Reader', 'State', 'Runs', 'Labels', 'User', 'Process', 'Reason']}
        rows={readers.toSorted((a, b) => urgency.indexOf(a.state) - urgency.indexOf(b.state))}
        id={({ id, user, process }) => id + user + process}
      >
        {#snippet cells({ id, state, release, labels, user, process, reason })}
          <td><strong>{id}</strong></td><td><Status tone={readerTones[state]} text={capital(state)} /></td>
          <td>
            {#if release}<a href={here({ tab: 'releases', release })}>release {release}</a>{:else}–{/if}
          </td>
          <td>
            {#each Object.entries(labels).slice(0, 20) as [name, value]}<span class="tag">{name}={value}</span>{/each}
          </td>
          <td>{user || '–'}</td><td class="mono"><Process text={process} /></td><td class="wrap">{reason || '–'}</td>
        {/snippet}
      </Table>
    </section>
  {:else}
    <Empty
      title="No readers"
      text="An application reports the release that it runs, or its reason to reject one. With a login, its role needs --config-report."
      commands={[
        sh`folkmoot config exec ${namespace} --prefix APP_ -- ./server`,
        `config = client.config(${JSON.stringify(namespace)}).typed(Settings)`,
      ]}
    />
  {/if}
{/snippet}

<style>
  nav {
    flex-wrap: wrap-reverse;
    gap: 0 var(--s4);
    border-bottom: 1px solid var(--line);
  }
  nav a {
    margin-bottom: -1px;
    padding: var(--s2) 0;
    border-bottom: 2px solid transparent;
    color: var(--muted);
    font-weight: 500;
    text-decoration: none;
  }
  nav a[aria-current='true'] {
    border-color: var(--accent);
    color: var(--text);
  }
  @media (max-width: 600px) {
    nav {
      gap: 0 var(--s3);
    }
    nav .tag {
      display: none;
    }
  }
</style>
