<script lang="ts">
  import type { Health, Instance } from '../../lib/api'
  import { call, confirm, link, mayWrite, param } from '../../lib/app.svelte'
  import { capital, count, matches, sh, toKey } from '../../lib/format'
  import { changes, Live } from '../../lib/live.svelte'
  import Empty from '../../parts/Empty.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'

  const { namespace, service }: { namespace: string; service: string } = $props()
  const prefix = $derived(toKey(`services/${namespace}/${service}/`))
  const instances = new Live(
    'services/instances',
    () => ({ namespace, service }),
    changes(() => prefix),
  )
  const filter = param('filter')
  const all = $derived(instances.data?.rows.map((row): Instance => JSON.parse(row)) ?? [])
  const address = ({ addr, port }: Instance) => (addr.includes(':') ? `[${addr}]:${port}` : `${addr}:${port}`)
  const rows = $derived(
    all.filter((one) => matches(filter.value, one.id, address(one), one.zone, one.version, one.health, ...one.tags)),
  )
  const tones = {
    UP: 'ok',
    DEGRADED: 'warn',
    DOWN: 'bad',
    STARTING: 'idle',
    DRAINING: 'idle',
    MAINTENANCE: 'idle',
  } as const
  const isDrained = (health: Health) => health === 'DRAINING' || health === 'MAINTENANCE'

  function drain({ id, health }: Instance) {
    const request = { namespace, service, id, undo: isDrained(health) }
    const button = request.undo ? 'Undrain' : 'Drain'
    const isLast = !request.undo && !all.some((other) => other.id !== id && other.health === 'UP')
    const command =
      sh`folkmoot registry drain ${service} ${id} --namespace ${namespace}` + (request.undo ? ' --undo' : '')
    confirm({
      title: `${button} ${id}`,
      text: request.undo
        ? 'The instance receives requests again.'
        : `The instance stays registered, and receives no new requests.${isLast ? ' No other instance is up.' : ''}`,
      button,
      isDangerous: isLast,
      command: () => command,
      run: () => call('services/drain', request),
      done: `${button}ed`,
    })
  }
</script>

<div class="row">
  <h1 class="grow"><a class="muted" href={link('services')}>Services /</a> {service}</h1>
  <input type="search" aria-label="Filter" placeholder="Filter" bind:value={filter.value} />
</div>
<Loaded from={instances}>
  {#snippet children({ is_partial })}
    {#if all.length}
      <section class="card">
        <header>
          <h2>{count(all.length, 'instance')}</h2>
          <span class="tag">{namespace}</span>
        </header>
        <Table
          label="Instances"
          titles={['Instance', 'Health', 'Address', 'Zone', 'Version', '>Weight', 'Checks', 'Actions']}
          {rows}
          id={({ id }) => id}
        >
          {#snippet cells(instance)}
            {const key = $derived(prefix + toKey(instance.id))}
            <td>
              <a href={link('keys', { key })}>{instance.id}</a>
              {#each instance.tags.slice(0, 5) as tag}<span class="tag">{tag}</span>{/each}
            </td>
            <td><Status tone={tones[instance.health]} text={capital(instance.health.toLowerCase())} /></td>
            <td class="mono">{address(instance)}</td><td>{instance.zone || '–'}</td><td>
              {instance.version || '–'}
            </td><td class="end">{instance.weight}</td>
            <td>
              {#each instance.checks?.slice(0, 20) ?? [] as { id, name, status }}<div>
                  <Status tone={tones[status]} text={name || id} /><span class="unseen">{status}</span>
                </div>{:else}–{/each}
            </td>
            <td class="end">
              {#if mayWrite(key)}<button onclick={() => drain(instance)}>
                  {isDrained(instance.health) ? 'Undrain' : 'Drain'}
                </button>{/if}
            </td>
          {/snippet}
        </Table>
        {#if is_partial}<footer>
            The service has more instances. <code>folkmoot registry list</code> shows all.
          </footer>{/if}
      </section>
    {:else}
      <Empty
        title="No instances"
        text="An instance disappears when its process ends."
        commands={[sh`folkmoot registry register ${service} 10.0.0.7:8080 --namespace ${namespace}`]}
      />
    {/if}
  {/snippet}
</Loaded>
