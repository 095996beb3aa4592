<!-- @component The instances that the agent of one host has registered. -->
<script lang="ts">
  import type { Instance } from '../../lib/api'
  import { link } from '../../lib/app.svelte'
  import { capital } from '../../lib/format'
  import { every, Live } from '../../lib/live.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import { address, tones } from '../services/instance'

  const { namespace, host }: { namespace: string; host: string } = $props()
  const list = new Live('services/on_host', () => ({ namespace, host }), every(2000), { isHeavy: true })
</script>

<Loaded from={list}>
  {#snippet children({ rows, is_partial })}
    <section class="card">
      <header><h2>Instances on {host}</h2></header>
      <Table
        label="Instances"
        titles={['Service', 'Instance', 'Health', 'Address']}
        rows={rows.map((row): Instance => JSON.parse(row))}
        id={({ service, id }) => `${service}/${id}`}
        empty="Its agent has registered none that you may read."
      >
        {#snippet cells(instance)}
          {const { service, id, health, reason } = $derived(instance)}
          <td><a href={link('services', { namespace, service })}>{service}</a></td>
          <td class="wrap"><a href={link('services', { namespace, service, instance: id })}>{id}</a></td>
          <td class="wrap">
            <Status tone={tones[health]} text={capital(health.toLowerCase()) + (reason ? `: ${reason}` : '')} />
          </td>
          <td class="mono">{address(instance)}</td>
        {/snippet}
      </Table>
      {#if is_partial}<footer>The host has more instances.</footer>{/if}
    </section>
  {/snippet}
</Loaded>
