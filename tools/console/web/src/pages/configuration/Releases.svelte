<script lang="ts">
  import type { Configuration, Release } from '../../lib/api'
  import { app, call, confirm, drafts, here } from '../../lib/app.svelte'
  import { sh } from '../../lib/format'
  import { Live } from '../../lib/live.svelte'
  import Diff from '../../parts/Diff.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Table from '../../parts/Table.svelte'
  import Time from '../../parts/Time.svelte'
  import { countInstances } from './readers'

  const {
    namespace,
    config,
    reveal,
    mayPublish,
  }: { namespace: string; config: Configuration; reveal: boolean; mayPublish: boolean } = $props()
  const newest = $derived(config.releases[0]?.number ?? 0)
  const selected = $derived(Number(app.params.get('release')) || newest)
  // A release from outside grows with each further put.
  const trigger = {
    get count() {
      return config.releases[0]?.kind === 'outside' ? config.revision : 0
    },
  }
  const diff = new Live('config/diff', () => (selected ? { namespace, after: selected, reveal } : null), trigger)

  function rollBack({ number }: Release) {
    const request = { namespace, seen: config.state, action: { rollback: number } }
    confirm({
      title: `Roll back to release ${number}`,
      text: `All readers receive its items as a new release.${config.rollout ? ' The rollout ends.' : ''}`,
      changes: call('config/review', { namespace, action: request.action, reveal }),
      fields: { message: { label: 'Message', isOptional: true } },
      button: 'Roll back',
      command: ({ message }) =>
        sh`folkmoot config rollback ${request.namespace} --release ${number}` + (message && sh` -m ${message}`),
      run: ({ message }) => call('config/conclude', { ...request, message }),
      done: 'Rolled back',
    })
  }

  function remove() {
    const request = { namespace, seen: config.state }
    confirm({
      title: `Delete the namespace ${namespace}`,
      text: 'Its items, its schema and all its releases are deleted. This cannot be undone.',
      button: 'Delete',
      isDangerous: true,
      command: () => sh`folkmoot config delete-namespace ${request.namespace}`,
      async run() {
        await call('config/delete', request)
        drafts.configs.delete(request.namespace)
        location.replace(here({ release: null }))
      },
      done: 'Deleted',
    })
  }
</script>

<section class="card">
  <Table
    label="Releases"
    titles={['Release', 'Kind', 'State', 'Message', 'Author', 'Time', '>Readers', 'Actions']}
    rows={config.releases}
    id={({ number }) => number}
    {selected}
    portion={8}
    empty="No releases yet."
  >
    {#snippet cells(release)}
      <td><a href={here({ release: release.number })}>Release {release.number}</a></td>
      <td>
        <span class={['tag', { warn: release.kind === 'outside' }]}>
          {release.kind}{release.target && ` to ${release.target}`}
        </span>
      </td>
      <td title={release.reason}>
        <span class={['tag', { warn: release.state === 'failed' }]}>{release.state}</span>
        {#if release.rejected_by}<span class="muted">on {release.rejected_by}</span>{/if}
      </td>
      <td title={release.message} class={{ muted: !release.message }}>{release.message || release.paths.join(', ')}</td>
      <td>
        {release.author || '–'}
        {#if release.stated_author}<span class="muted">(stated: {release.stated_author})</span>{/if}
      </td>
      <td><Time ms={release.time_ms} /></td>
      <td class="end">{countInstances(config.readers.filter((reader) => reader.release === release.number)) || '–'}</td>
      <td class="end">
        {#if mayPublish && release.number !== newest && release.kind !== 'rollout'}<button
            onclick={() => rollBack(release)}
          >
            Roll back to this
          </button>{/if}
      </td>
    {/snippet}
  </Table>
</section>
{#if selected}
  <h2>Changes of release {selected}</h2>
  <Loaded from={diff}>
    {#snippet children(changes)}
      {#each changes.slice(0, 120) as change}<Diff {...change} />{:else}<p class="muted">It changed no item.</p>{/each}
      {#if changes.length > 120}<p class="muted"><code>folkmoot config diff</code> shows the other items.</p>{/if}
    {/snippet}
  </Loaded>
{/if}
{#if mayPublish && newest}
  <div class="row">
    <button disabled={config.readers.length > 0} onclick={remove}>Delete namespace</button>
    {#if config.readers.length}<span class="muted">Stop its readers first.</span>{/if}
  </div>
{/if}
