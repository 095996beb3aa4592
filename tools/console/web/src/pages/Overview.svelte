<script lang="ts">
  import { untrack } from 'svelte'
  import type { Activity } from '../lib/api'
  import { app, link } from '../lib/app.svelte'
  import { highest, leaderOf, rates, spaceTone } from '../lib/cluster'
  import { environment } from '../lib/environment'
  import { number, size } from '../lib/format'
  import { every, Live, problemsBelow } from '../lib/live.svelte'
  import Bar from '../parts/Bar.svelte'
  import Chart from '../parts/Chart.svelte'
  import Loaded from '../parts/Loaded.svelte'
  import MemberState from '../parts/MemberState.svelte'
  import ProblemList from '../parts/ProblemList.svelte'
  import Status from '../parts/Status.svelte'
  import Table from '../parts/Table.svelte'
  import Tiles from '../parts/Tiles.svelte'
  import { databaseTile, leaderTile, membersTile, servicesTile } from './overview/tiles'

  const CHART_SECONDS = 300
  const cluster = new Live('cluster/status', () => ({}), every(700))
  const activity = new Live('cluster/activity', () => ({ with_clients: !!app.session?.is_root }), every(1500))
  const problems = problemsBelow(() => '')
  // Both calls read the whole registry, and the problems matter more.
  const hasProblemsLoaded = $derived(!!(problems.data ?? problems.error))
  const services = new Live('services/list', () => (hasProblemsLoaded ? {} : null), every(5000), { isHeavy: true })

  let samples = $state.raw<(ReturnType<typeof rates> & { time: number })[]>([])
  let last: { data: Activity[]; time: number } | undefined
  $effect(() => {
    const [data, time] = [activity.data, Date.now() / 1000]
    const recent = untrack(() => samples).filter((sample) => sample.time > time - CHART_SECONDS)
    if (data && last) samples = [...recent, { time, ...rates(last.data, data, time - last.time) }]
    last = data && { data, time }
  })
  const times = $derived(samples.map(({ time }) => time))
  const column = (name: 'reads' | 'writes' | 'mean' | 'p99') => samples.map((sample) => sample[name])

  const ownProblems = $derived(problems.data?.problems.filter((one) => (one.environment ?? '') === environment()))
  const members = $derived(cluster.data?.members ?? [])
  const leader = $derived(leaderOf(members))
  const unknown = $derived(members.find(({ state }) => state === 'unknown'))
  const isAllRead = $derived(!app.stale && !!cluster.data && !cluster.error && !!problems.data && !problems.error)
  // A member that has just stopped isn't a problem yet, but the cluster isn't healthy either.
  const isAllUp = $derived(!!leader && members.every(({ state }) => state === 'up'))
  const hasEtcd = $derived(members.some(({ status }) => status?.disk_free_bytes === null))
  const isConclusive = $derived(isAllRead && isAllUp && !hasEtcd && !problems.data?.omitted)
  const isHealthy = $derived(isConclusive && !problems.data?.problems.length)
  const allClear = environment() ? `The cluster and ${environment()} are healthy` : 'The cluster is healthy'
</script>

<div class="row">
  <h1 class="grow">Overview</h1>
  {#if isHealthy}
    <Status tone="ok" text={app.session?.readable ? 'No problem is visible with your permissions' : allClear} />
  {/if}
  <a class="related" href={link('timeline')}>What happened?</a>
</div>
{#if problems.error}
  <div class="notice warn" role="alert">
    <Status tone="warn" text="The problems could not be read: {problems.error.message}" />
    {#if problems.data?.problems.length}<p class="muted small">The list shows the last known state.</p>{/if}
  </div>
{/if}
<ProblemList problems={problems.data?.problems ?? []} omitted={problems.data?.omitted} {isConclusive} />
{#if hasEtcd}
  <div class="notice warn">
    <Status
      tone="warn"
      text="Disks, limits, certificates and backups were not checked, because etcd doesn’t report them."
    />
  </div>
{/if}
{#if !hasProblemsLoaded}<p class="muted" aria-busy="true">Checking for problems…</p>{/if}
<Loaded from={cluster}>
  <Tiles
    tiles={[
      membersTile(members, app.stale && (cluster.error || isAllUp) ? 'not confirmed' : undefined),
      leaderTile(members),
      servicesTile(services.error || app.stale ? undefined : services.data, ownProblems),
      databaseTile(members),
    ]}
  />
  {#if activity.data?.every(({ counters }) => !counters)}
    <p class="muted">No member serves /metrics at its client address, so there are no charts.</p>
  {:else}
    <div class="columns">
      <Chart
        title="Requests"
        unit="/s"
        {times}
        series={{ 'Writes and txns': column('writes'), Reads: column('reads') }}
      />
      <Chart
        title={samples.at(-1)?.source === 'syncs' ? 'Latency of disk syncs' : 'Latency'}
        unit=" ms"
        {times}
        series={{ Mean: column('mean'), p99: column('p99') }}
      />
    </div>
  {/if}
  <section class="card">
    <header><h2>Members</h2></header>
    <Table
      label="Members"
      titles={['Name', 'State', 'Role', 'Address', 'Database and quota', 'Free disk', '>Lag in entries']}
      rows={members}
      id={(member) => member.id}
    >
      {#snippet cells(member)}
        <MemberState {member} {leader} />
        <td class="mono">{member.client_urls.join(' ')}</td>
        {#if member.status}
          {const { size_bytes, quota_bytes, disk_free_bytes, applied_index } = $derived(member.status)}
          {const { quota, disk } = $derived(spaceTone(member.status))}
          <td>
            {#if quota_bytes > 0}<Bar total={quota_bytes} parts={{ [quota ?? 'accent']: size_bytes }} />{/if}{size(
              size_bytes,
            )}
          </td>
          {const free = $derived(disk_free_bytes === null ? '–' : size(disk_free_bytes))}
          <td>
            {#if disk}<Status tone={disk} text={free} />{:else}{free}{/if}
          </td>
          <td class="end">{number(Math.max(0, highest(members, 'index') - applied_index))}</td>
        {:else}
          <td colspan="3" class="muted wrap">{member.reason}</td>
        {/if}
      {/snippet}
    </Table>
    {#if unknown}<footer>
        This console cannot query all members. <code>folkmoot console --endpoints …</code> can, with
        <code>--cacert</code>
        and <code>--cert</code>.
      </footer>{/if}
  </section>
  <section class="card">
    <header><h2>Busiest clients</h2></header>
    <Table
      label="Busiest clients"
      titles={['Address', 'User', '>Calls per second', '>Sent per second', '>Connections', '>Watches']}
      rows={samples.at(-1)?.clients ?? []}
      id={({ user, address }) => `${user}@${address}`}
      portion={8}
      empty={!app.session?.is_root
        ? 'This list needs the role root.'
        : activity.data?.every(({ clients }) => !clients)
          ? 'etcd does not count its clients.'
          : 'Measuring…'}
    >
      {#snippet cells(client)}
        <td class="mono">{client.address || 'Unix socket'}</td><td>
          {#if client.user}<a href={link('access', { user: client.user })}>{client.user}</a>{:else}–{/if}
        </td>
        <td class="end">{number(client.calls)}</td><td class="end">{size(client.sent_bytes)}</td>
        <td class="end">{number(client.connections)}</td><td class="end">{number(client.watches)}</td>
      {/snippet}
    </Table>
  </section>
</Loaded>
