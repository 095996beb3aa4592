<!-- @component Everything that carries one instance id. Its failures remain when it is gone. -->
<script lang="ts">
  import type { Holding } from '../lib/api'
  import { app, link } from '../lib/app.svelte'
  import { capital, sh } from '../lib/format'
  import { every, Live } from '../lib/live.svelte'
  import { nameOf, pageOf, registrationOf, selectorOf } from '../lib/subjects'
  import Command from '../parts/Command.svelte'
  import Events from '../parts/Events.svelte'
  import Loaded from '../parts/Loaded.svelte'
  import Status from '../parts/Status.svelte'
  import Table from '../parts/Table.svelte'
  import Time from '../parts/Time.svelte'
  import { readerTones } from './configuration/readers'
  import { tones } from './services/instance'

  const HOUR_SECONDS = 3600
  const id = $derived(app.params.get('id') ?? '')
  const activity = new Live('instances/get', () => ({ id }), every(5000), { isHeavy: true })

  const describe = (state: string, reason: string) => capital(state.toLowerCase()) + (reason ? `: ${reason}` : '')

  function pageOfHolding({ kind, name }: Holding) {
    if (kind === 'job') return pageOf({ kind, name })
    if (kind === 'message') return pageOf({ kind: 'queue', name })
    if (kind === 'partition') return link('coordination', { prefix: name.replace(/\d+$/, ''), partitions: 'each' })
    return pageOf({ kind: 'lock', name })
  }
</script>

<h1><span class="muted">Instance</span> {id}</h1>
<Loaded from={activity}>
  {#snippet children({ registrations, holdings, readers, gaps })}
    {#each gaps as text}<div class="notice warn"><Status tone="warn" {text} /></div>{/each}
    {#if registrations.length + holdings.length + readers.length}
      <section class="card">
        <header><h2>Registrations</h2></header>
        <Table
          label="Registrations"
          titles={['Service', 'Id', 'Health', 'Address', 'Version', 'Workers']}
          rows={registrations}
          id={(row) => `${selectorOf(row.service)}/${row.id}`}
          empty="None found."
        >
          {#snippet cells(row)}
            <td><a href={pageOf(row.service)}>{nameOf(row.service)}</a></td>
            <td class="wrap">
              <a href={registrationOf(row.service, row.id)}>{row.id}</a>
              {#if row.instance && row.instance !== id}
                <div class="small">
                  <span class="muted">registered by</span>
                  <a class="tag" href={link('instance', { id: row.instance })}>{row.instance}</a>
                </div>
              {/if}
            </td>
            <td class="wrap"><Status tone={tones[row.health]} text={describe(row.health, row.reason)} /></td>
            <td class="mono">{row.address}</td>
            <td>{row.version || '–'}</td>
            <td class="wrap">
              {#each row.workers as { pid, health, reason }}
                <div><Status tone={tones[health]} text="PID {pid} · {describe(health, reason)}" /></div>
              {:else}–{/each}
            </td>
          {/snippet}
        </Table>
      </section>
      <section class="card">
        <header><h2>Leaderships, locks and running jobs</h2></header>
        <Table
          label="Leaderships, locks and running jobs"
          titles={['Name', 'Kind', 'PID', 'Since', '>Token']}
          rows={holdings}
          id={({ name, token }) => `${name} ${token}`}
          empty="None found."
        >
          {#snippet cells(holding)}
            <td><a href={pageOfHolding(holding)}>{holding.name}</a></td>
            <td>{holding.kind}</td>
            <td>{holding.pid}</td>
            <td><Time ms={holding.since_ms} /></td>
            <td class="end">{holding.token}</td>
          {/snippet}
        </Table>
      </section>
      <section class="card">
        <header><h2>Configuration</h2></header>
        <Table
          label="Configuration"
          titles={['Namespace', 'Runs', 'PID', 'State']}
          rows={readers}
          id={({ namespace, pid }) => `${namespace} ${pid}`}
          empty="None found."
        >
          {#snippet cells({ namespace, release, pid, state, reason })}
            <td><a href={link('configuration', { namespace, tab: 'readers' })}>{namespace}</a></td>
            <td>
              {#if release}
                <a href={link('configuration', { namespace, tab: 'releases', release })}>release {release}</a>
              {:else}–{/if}
            </td>
            <td>{pid ?? '–'}</td>
            <td class="wrap"><Status tone={readerTones[state]} text={describe(state, reason)} /></td>
          {/snippet}
        </Table>
      </section>
    {:else}
      <div class="notice idle">
        <Status tone="idle" text="Nothing was found for this id. It may be idle or gone." />
      </div>
    {/if}
  {/snippet}
</Loaded>
<Events
  title="Failures in the last hour, newest first"
  query={{ seconds: HOUR_SECONDS, selector: null, instance: id, only_failures: true, is_unfolded: true }}
/>
<Command text={sh`folkmoot instance show ${id}`} />
