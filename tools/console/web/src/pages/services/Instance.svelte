<!-- @component One instance. Its events remain when it is gone. -->
<script lang="ts">
  import type { Instance } from '../../lib/api'
  import { link, mayWrite } from '../../lib/app.svelte'
  import { capital, toKey } from '../../lib/format'
  import { changes, Live } from '../../lib/live.svelte'
  import { pageOf, prefixOf, selectorOf, service as subjectOf } from '../../lib/subjects'
  import Events from '../../parts/Events.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import Tiles from '../../parts/Tiles.svelte'
  import Time from '../../parts/Time.svelte'
  import { address, drain, isDrained, tones } from './instance'

  const { namespace, service, id }: { namespace: string; service: string; id: string } = $props()
  const DAY_SECONDS = 86_400
  const subject = $derived(subjectOf(namespace, service))
  const key = $derived(toKey(prefixOf(subject) + id))
  // The other instances show whether a drain takes the last one that is up.
  const instances = new Live(
    'services/instances',
    () => ({ namespace, service }),
    changes(() => toKey(prefixOf(subject))),
    { isHeavy: true },
  )
  const all = $derived(instances.data?.rows.map((row): Instance => JSON.parse(row)) ?? [])
  const instance = $derived(all.find((one) => one.id === id))
</script>

<div class="row">
  <h1 class="grow">
    <a class="muted" href={link('services')}>Services /</a>
    <a class="muted" href={pageOf(subject)}>{service} /</a>
    {id}
  </h1>
  <a class="related" href={link('instance', { id })}>Workers and activity</a>
  <a class="related" href={link('keys', { key })}>Record</a>
  {#if instance && mayWrite(key)}
    <button onclick={() => drain(namespace, service, instance, all)}>
      {isDrained(instance.health) ? 'Undrain' : 'Drain'}
    </button>
  {/if}
</div>
<Loaded from={instances}>
  {#snippet children({ is_partial })}
    {#if instance}
      {const { health, reason, since_ms, checks = [] } = $derived(instance)}
      <div class={['notice row', tones[health]]}>
        <span class="grow">
          <Status tone={tones[health]} text={capital(health.toLowerCase()) + (reason ? `: ${reason}` : '')} />
        </span>
        {#if since_ms}<span>since <Time ms={since_ms} withClock /></span>{/if}
      </div>
      <Tiles
        tiles={[
          ['Address', address(instance), instance.node ? `agent ${instance.node}` : ''],
          ['Version', instance.version || '–', instance.tags.slice(0, 5).join(', ')],
          ['Zone', instance.zone || '–', ''],
          ['Weight', String(instance.weight), ''],
        ]}
      />
      {#if checks.length}
        <section class="card">
          <header><h2>Checks</h2></header>
          <Table label="Checks" titles={['Check', 'Health']} rows={checks} id={(check) => check.id}>
            {#snippet cells(check)}
              <td>{check.name || check.id}</td>
              <td><Status tone={tones[check.status]} text={capital(check.status.toLowerCase())} /></td>
            {/snippet}
          </Table>
        </section>
      {/if}
    {:else}
      <div class="notice idle">
        <Status
          tone="idle"
          text={is_partial
            ? 'The service is too large for the console, and this instance is not among those that were read.'
            : 'This instance is not registered. Its last event shows how it ended.'}
        />
      </div>
    {/if}
  {/snippet}
</Loaded>
<Events
  title="Events of the last 24 hours, newest first"
  query={{ seconds: DAY_SECONDS, selector: selectorOf(subject), instance: id, is_unfolded: true }}
/>
