<script lang="ts">
  import type { Instance } from '../../lib/api'
  import { link, mayWrite, param } from '../../lib/app.svelte'
  import { capital, count, matches, sh, toKey } from '../../lib/format'
  import { changes, Live } from '../../lib/live.svelte'
  import { prefixOf, service as subjectOf } from '../../lib/subjects'
  import Empty from '../../parts/Empty.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import Time from '../../parts/Time.svelte'
  import { address, drain, isDrained, tones, weigh } from './instance'

  const { namespace, service }: { namespace: string; service: string } = $props()
  const subject = $derived(subjectOf(namespace, service))
  const prefix = $derived(toKey(prefixOf(subject)))
  const instances = new Live(
    'services/instances',
    () => ({ namespace, service }),
    changes(() => prefix),
    { isHeavy: true },
  )
  const filter = param('filter')
  const all = $derived(instances.data?.rows.map((row): Instance => JSON.parse(row)) ?? [])
  // The first portion of a long list shows what's wrong.
  const rows = $derived(
    all
      .toSorted((one, other) => Number(other.health === 'DOWN') - Number(one.health === 'DOWN'))
      .filter((one) => matches(filter.value, one.id, address(one), one.zone, one.version, one.health, ...one.tags)),
  )
</script>

<Loaded from={instances}>
  {#snippet children({ is_partial })}
    {#if all.length}
      <section class="card">
        <header>
          <h2>{count(all.length, 'instance')}</h2>
          <span class="tag">{namespace}</span>
          <input type="search" aria-label="Filter" placeholder="Filter" bind:value={filter.value} />
        </header>
        <Table
          label="Instances"
          titles={['Instance', 'Health', 'Address', 'Zone', 'Version', '>Weight', 'Checks', 'Actions']}
          {rows}
          portion={10}
          id={({ id }) => id}
        >
          {#snippet cells(instance)}
            {const key = $derived(prefix + toKey(instance.id))}
            <td class="wrap">
              <a href={link('services', { namespace, service, instance: instance.id })}>{instance.id}</a>
              {#each instance.tags.slice(0, 5) as tag}<span class="tag">{tag}</span>{/each}
            </td>
            <td class={{ wrap: instance.reason }}>
              <Status
                tone={tones[instance.health]}
                text={capital(instance.health.toLowerCase()) + (instance.reason ? `: ${instance.reason}` : '')}
              />
              {#if instance.health !== 'UP' && instance.since_ms}<div class="muted small">
                  began <Time ms={instance.since_ms} />
                </div>{/if}
            </td>
            <td class="mono">{address(instance)}</td><td>{instance.zone || '–'}</td><td>
              {instance.version || '–'}
            </td><td class="end">{instance.weight}</td>
            <td>
              {#each instance.checks?.slice(0, 20) ?? [] as { id, name, status }}<div>
                  <Status tone={tones[status]} text={name || id} /><span class="unseen">{status}</span>
                </div>{:else}–{/each}
            </td>
            <td class="end">
              {#if mayWrite(key) && !instance.node}
                <button onclick={() => weigh(namespace, service, instance)}>Set weight</button>
              {/if}
              {#if mayWrite(key)}<button onclick={() => drain(namespace, service, instance, all)}>
                  {isDrained(instance.health) ? 'Undrain' : 'Drain'}
                </button>{/if}
            </td>
          {/snippet}
        </Table>
        {#if is_partial}<footer>
            The service has more instances. <code>folkmoot registry list</code> shows more.
          </footer>{/if}
      </section>
    {:else}
      <Empty
        title="No instances"
        text="An instance disappears when its process ends. The events below show how each one ended."
        commands={[sh`folkmoot registry register ${service} 10.0.0.7:8080 --namespace ${namespace}`]}
      />
    {/if}
  {/snippet}
</Loaded>
