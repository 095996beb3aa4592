<!-- @component The services that call one service, or that it calls. -->
<script lang="ts">
  import type { ServiceNode } from '../../lib/api'
  import { nameOf, pageOf, selectorOf } from '../../lib/subjects'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import { healthOf } from './health'

  const { title, rows, empty }: { title: string; rows: ServiceNode[]; empty: string } = $props()
</script>

<section class="card">
  <header><h2>{title}</h2></header>
  <Table
    label={title}
    titles={['Service', 'Health']}
    {rows}
    id={({ service }) => selectorOf(service)}
    portion={10}
    {empty}
  >
    {#snippet cells({ service, health })}
      <td class="wrap"><a href={pageOf(service)}>{nameOf(service)}</a></td>
      <td><Status {...healthOf(health)} /></td>
    {/snippet}
  </Table>
</section>
