<script lang="ts">
  import type { Service } from '../../lib/api'
  import { app, link, param } from '../../lib/app.svelte'
  import { count, matches, number, trouble } from '../../lib/format'
  import { changes, Live, problemsBelow } from '../../lib/live.svelte'
  import { lostServices, selectorOf, service as subjectOf, titleOf, worstOf } from '../../lib/subjects'
  import Bar from '../../parts/Bar.svelte'
  import Empty from '../../parts/Empty.svelte'
  import Loaded from '../../parts/Loaded.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import Tiles from '../../parts/Tiles.svelte'
  import { totalOf as total } from './health'

  const services = new Live(
    'services/list',
    () => ({}),
    changes(() => 'services/'),
    { isHeavy: true },
  )
  // Both calls read the whole registry, and the rows matter more.
  const problems = problemsBelow(() => (services.data ? 'services/' : null))
  const worst = $derived(worstOf(problems.data?.problems))
  const unchecked = $derived(problems.data?.problems.filter(({ kind }) => kind === 'unchecked') ?? [])
  const problemOf = ({ namespace, name }: Service) => worst.get(selectorOf(subjectOf(namespace, name)))
  const lost = $derived(services.data ? lostServices(services.data, problems.data?.problems) : [])
  const filter = param('filter')
  const states = [
    { tone: 'bad', text: 'Unavailable' },
    { tone: 'warn', text: 'Degraded' },
    { tone: 'ok', text: 'Healthy' },
  ] as const
  function rank(service: Service) {
    const { up, degraded, down } = service
    if (up + degraded === 0) return 0
    return degraded + down > 0 || problemOf(service) ? 1 : 2
  }
  const all = $derived([...lost, ...(services.data?.rows ?? [])].sort((a, b) => rank(a) - rank(b)))
  const sum = (of: (service: Service) => number | boolean) =>
    number(all.reduce((sum, service) => sum + Number(of(service)), 0))
  const hasRank = (wanted: number) => all.some((service) => rank(service) === wanted)
  const rows = $derived(
    all.filter((one) =>
      matches(filter.value, one.name, one.namespace, states[rank(one)].text, ...one.versions, ...one.zones),
    ),
  )
</script>

<div class="row">
  <h1 class="grow">Services</h1>
  <input type="search" aria-label="Filter" placeholder="Filter" bind:value={filter.value} />
</div>
<Loaded from={services}>
  {#snippet children({ unreadable, is_partial, is_loading, has_only_counts })}
    {#if is_loading}<Status tone="warn" text="Reading a large registry. The list is not complete yet." />{/if}
    {#if all.length}
      <Tiles
        tiles={[
          [
            'Services',
            number(all.length),
            `in ${count(new Set(all.map(({ namespace }) => namespace)).size, 'namespace')}`,
          ],
          ['Instances', sum(total), `${sum(({ up }) => up)} up`],
          [
            'Degraded',
            sum((one) => rank(one) === 1),
            'with some unhealthy instances',
            { tone: trouble({ warn: hasRank(1) }) },
          ],
          [
            'Unavailable',
            sum((one) => rank(one) === 0),
            'with no healthy instance',
            { tone: trouble({ bad: hasRank(0) }) },
          ],
        ]}
      />
      <section class="card">
        <Table
          label="Services"
          titles={['Service', 'Health', 'Instances', 'Namespace', ...(has_only_counts ? [] : ['Versions', 'Zones'])]}
          {rows}
          id={({ namespace, name }) => `${namespace}/${name}`}
        >
          {#snippet cells(service)}
            {const { namespace, name, up, degraded, down } = $derived(service)}
            {const problem = $derived(problemOf(service))}
            <td><a href={link('services', { namespace, service: name })}>{name}</a></td>
            <td>
              <Status {...states[rank(service)]} />{#if problem}<span class="tag problem">{titleOf(problem)}</span>{/if}
            </td>
            <td>
              <Bar total={total(service)} parts={{ ok: up, warn: degraded, bad: down }} />{up} of {total(service)} up
            </td>
            <td>{namespace}</td>
            {#each has_only_counts ? [] : [service.versions, service.zones] as labels}<td>
                {#each labels.slice(0, 3) as label}<span class="tag">{label}</span>{/each}{labels.length > 3 ? '…' : ''}
              </td>{/each}
          {/snippet}
        </Table>
      </section>
    {:else}
      <Empty
        title={app.session?.readable ? 'No services that you may read' : 'No services yet'}
        text="Register an instance from a shell or from Python. It appears here at once."
        commands={[
          'folkmoot registry register api 10.0.0.7:8080',
          'with client.registry("default").register("api", port=8080):\n    serve()',
        ]}
      />
    {/if}
    {#if problems.error}<Status tone="warn" text="Lost services may be missing: {problems.error.message}" />{/if}
    {#each unchecked as { cause }}<Status tone="warn" text={cause} />{/each}
    {#if has_only_counts}<p class="muted">
        In a registry of this size, only the page of a service shows versions and zones.
      </p>{/if}
    {#if is_partial && !is_loading}<Status
        tone="warn"
        text="The registry is too large for the console. Some instances or services are missing."
      />{/if}
    {#if unreadable}<p class="muted">{count(unreadable, 'key')} below services/ without a readable instance.</p>{/if}
  {/snippet}
</Loaded>

<style>
  .problem {
    margin-left: var(--s2);
  }
</style>
