<script lang="ts">
  import type { Member } from '../lib/api'
  import { app, call, confirmForCluster } from '../lib/app.svelte'
  import { leaderOf } from '../lib/cluster'
  import { sh } from '../lib/format'
  import { every, Live } from '../lib/live.svelte'
  import Command from '../parts/Command.svelte'
  import Loaded from '../parts/Loaded.svelte'
  import MemberState from '../parts/MemberState.svelte'
  import Status from '../parts/Status.svelte'
  import Table from '../parts/Table.svelte'

  const cluster = new Live('cluster/status', () => ({}), every(700))
  const members = $derived(cluster.data?.members ?? [])
  const leader = $derived(leaderOf(members))
  /** Names by peer URL. The cluster learns a name only when its member starts. */
  const planned = $state<Record<string, string>>({})
  const nameOf = ({ name, id, peer_urls }: Member) => name || (planned[peer_urls.join()] ?? id)

  function startCommand(member: Member): string {
    const all = members.flatMap((one) => one.peer_urls.map((url) => `${nameOf(one)}=${url}`)).join()
    const urls = member.peer_urls.join()
    return [
      sh`folkmoot serve --name ${nameOf(member)} --initial-cluster-state existing`,
      sh`--initial-cluster ${all}`,
      sh`--initial-advertise-peer-urls ${urls} --listen-peer-urls ${urls.replace(/\/\/[^,]*:/g, '//0.0.0.0:')}`,
    ].join(' \\\n  ')
  }

  const add = () =>
    confirmForCluster({
      title: 'Add a member',
      text: 'It joins as a learner, which does not count for the quorum. Promote it once it has caught up.',
      fields: {
        name: { label: 'Name', placeholder: 'm4' },
        url: { label: 'Peer URL', placeholder: 'http://10.0.0.4:2380' },
      },
      button: 'Add',
      command: ({ name, url }) => sh`folkmoot member add ${name || 'NAME'} --peer-urls ${url || 'URL'} --learner`,
      run: ({ name, url }) =>
        call('cluster/change', { action: 'add', peer_url: url }).then(() => (planned[url] = name)),
      done: 'Member added',
    })

  const promote = ({ id, name }: Member) =>
    confirmForCluster({
      title: `Promote ${name}`,
      text: 'It becomes a voter, and counts for the quorum.',
      button: 'Promote',
      command: () => sh`folkmoot member promote ${id}`,
      run: () => call('cluster/change', { action: 'promote', id }),
      done: 'Member promoted',
    })

  const lead = ({ id, name }: Member, endpoints = leader?.client_urls.join() ?? '') =>
    confirmForCluster({
      title: `Make ${name} the leader`,
      text: 'Writes pause for a moment.',
      button: 'Move leader',
      command: () => sh`folkmoot move-leader ${id} --endpoints ${endpoints}`,
      run: () => call('cluster/change', { action: 'move_leader', id }),
      done: 'Leader moved',
    })

  const remove = (member: Member, name = nameOf(member)) =>
    confirmForCluster({
      title: `Remove ${name}`,
      text: 'The member stops, and can never join again with its data. If it serves this console, continue at another member.',
      fields: { typed: { label: `Type ${name} to confirm` } },
      button: 'Remove',
      isDangerous: true,
      command: () => sh`folkmoot member remove ${member.id}`,
      run({ typed }) {
        if (typed !== name) throw new Error('the name does not match')
        return call('cluster/change', { action: 'remove', id: member.id })
      },
      done: 'Member removed',
    })

  const disarm = () =>
    confirmForCluster({
      title: 'Disarm all alarms',
      text: 'Remove the cause first, as the overview advises. Otherwise the alarm returns.',
      button: 'Disarm',
      isDangerous: true,
      command: () => 'folkmoot alarm disarm',
      run: () => call('cluster/change', { action: 'disarm' }),
      done: 'Alarms disarmed',
    })
</script>

<div class="row">
  <h1 class="grow">Cluster</h1>
  {#if app.mayAdminister}<button class="primary" onclick={add}>Add member</button>{/if}
</div>
<Loaded from={cluster}>
  {#snippet children({ alarms })}
    {#if !leader}<div class="notice bad">
        <Status tone="bad" text="The cluster has no leader, and accepts no changes. A backup still works." />
      </div>{/if}
    <section class="card">
      <header><h2>Members</h2></header>
      <Table
        label="Members"
        titles={['Name', 'State', 'Role', 'ID', 'Peer URL', 'Version', 'Actions']}
        rows={members}
        id={({ id }) => id}
      >
        {#snippet cells(member)}
          <MemberState {member} {leader} />
          <td class="mono">{member.id}</td><td class="mono">{member.peer_urls.join(' ')}</td><td>
            {member.status?.version ?? '–'}
          </td>
          <td class="end">
            {#if app.mayAdminister && members.length > 1}
              {#if member.state !== 'down' && member.role === 'learner'}
                <button onclick={() => promote(member)}>Promote</button>
              {:else if member.state !== 'down' && member.role === 'voter' && member !== leader}
                <button onclick={() => lead(member)}>Make leader</button>
              {/if}
              <button class="bad" onclick={() => remove(member)}>Remove</button>
            {/if}
          </td>
        {/snippet}
      </Table>
    </section>
    {#each members.filter(({ name }) => !name) as member (member.id)}
      <section class="card">
        <header><h2>Start {nameOf(member)}</h2></header>
        <div class="stack pad">
          <p class="muted">Add its data directory, client URLs and certificates as for the other members.</p>
          <Command text={startCommand(member)} />
        </div>
      </section>
    {/each}
    <div class="columns">
      <section class="card">
        <header>
          <h2>Alarms</h2>
          {#if app.mayAdminister && alarms.length}<button class="small" onclick={disarm}>Disarm</button>{/if}
        </header>
        <div class="stack pad">
          {#each alarms as { member, kind }}
            <Status
              tone="bad"
              text="{kind} at {members.find(({ id }) => id === member)?.name ?? member}: writes fail"
            />
          {:else}
            <Status tone="ok" text="No alarm is active" />
          {/each}
          <Command text="folkmoot alarm list" />
        </div>
      </section>
      <section class="card">
        <header>
          <h2>Backup</h2>
          <!-- With a form, the browser streams the file to the disk. -->
          {#if app.session?.is_root !== false && !app.session?.is_read_only}<form
              method="post"
              action="api/backup"
              target="_blank"
            >
              <button class="small">Download</button>
            </form>{/if}
        </header>
        <div class="stack pad">
          <p class="muted">All keys, their history and the users, including secrets.</p>
          <Command text="folkmoot snapshot save backup.db" />
        </div>
      </section>
    </div>
  {/snippet}
</Loaded>
