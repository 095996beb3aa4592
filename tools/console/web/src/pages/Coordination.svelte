<script lang="ts">
  import type { Lock } from '../lib/api'
  import { app, call, confirm, link, mayWrite, param } from '../lib/app.svelte'
  import { count, sh } from '../lib/format'
  import { every, Live, problemsBelow } from '../lib/live.svelte'
  import { selectorOf, titleOf, toneOf, worstOf } from '../lib/subjects'
  import Bar from '../parts/Bar.svelte'
  import Empty from '../parts/Empty.svelte'
  import Loaded from '../parts/Loaded.svelte'
  import ProblemsOf from '../parts/ProblemsOf.svelte'
  import Table from '../parts/Table.svelte'
  import Time from '../parts/Time.svelte'

  const prefix = param('prefix')
  // A keepalive changes no key, so a watch would not update the time left.
  const list = new Live(
    'locks/list',
    () => ({ prefix: prefix.value, each_partition: app.params.has('partitions') }),
    every(700),
  )
  const problems = problemsBelow(() => prefix.value, { withoutServices: true })
  const KINDS = ['election', 'lock', 'shards']
  const worst = $derived(worstOf(problems.data?.problems))
  /** A stalled leader still renews its lease, so its row would look healthy. */
  const problemOf = ({ kind, name }: Lock) =>
    kind === 'election' || kind === 'lock' ? worst.get(selectorOf({ kind, name })) : undefined

  function pageOf({ kind, name }: Lock) {
    if (kind === 'job') return link('jobs', { job: name })
    if (kind === 'message') return link('queues', { queue: name })
    if (kind === 'shards') return link('coordination', { prefix: `${name}/`, partitions: 'each' })
  }

  function effect({ kind, waiters }: Lock) {
    if (kind === 'job') return ', and this run is interrupted'
    if (kind === 'partition') return ', and the partition is claimed again'
    if (kind === 'message') return ', and the message is delivered again'
    return waiters[0] && ['lock', 'election', 'write'].includes(kind) ? `, and ${waiters[0]} gets it` : ''
  }

  const release = (lock: Lock) =>
    confirm({
      title: `Break ${lock.name}`,
      text: `${lock.holder} loses it${effect(lock)}. The old holder’s fenced writes fail at once, but its other work continues until it notices.`,
      button: 'Break',
      isDangerous: true,
      command: () => sh`folkmoot delete -- ${{ key: lock.key }}`,
      run: () => call('locks/release', { key: lock.key, token: lock.token }),
      done: 'Lock broken',
    })
</script>

<div class="row">
  <h1 class="grow">Coordination</h1>
  <input type="search" aria-label="Prefix" placeholder="Prefix" bind:value={prefix.value} />
</div>
<Loaded from={list}>
  {#snippet children({ locks, is_partial })}
    {#if locks.length || prefix.value}
      <section class="card">
        <header><h2>Holders and waiters</h2></header>
        <Table
          label="Holders and waiters"
          titles={['Name', 'Kind', 'Holder', 'Since', '>Token', 'Time left', 'Waiters, in order', 'Actions']}
          rows={locks}
          id={({ key, name }) => key || name}
        >
          {#snippet cells(lock)}
            <td>
              {#if pageOf(lock)}<a href={pageOf(lock)}>{lock.name}</a>{:else}<strong>{lock.name}</strong>{/if}
            </td>
            <td>{lock.kind}</td>
            {#if lock.kind === 'shards'}
              <td class="wrap" colspan="6">
                {count(lock.waiter_count, 'partition')} owned: {#each lock.waiters as owner}<span class="tag">
                    {owner}
                  </span>{/each}
              </td>
            {:else}
              {#if lock.token}
                {const problem = $derived(problemOf(lock))}
                <td>
                  {#if lock.instance}<a href={link('instance', { id: lock.instance })}>
                      {lock.holder}
                    </a>{:else}{lock.holder}{/if}
                  {#if problem}<br /><span class={['tag', toneOf(problem)]}>{titleOf(problem)}</span>{/if}
                </td>
                <td><Time ms={lock.since_ms} /></td>
                <td class="end">{lock.token}</td>
              {:else if lock.kind === 'blocked'}
                <td colspan="3">by the key {lock.holder}</td>
              {:else if lock.kind === 'oversized'}
                <td colspan="3">not read, because its keys exceed 2 MiB</td>
              {:else}
                <td class="muted" colspan="3">{lock.kind === 'job' ? 'idle' : 'not full yet'}</td>
              {/if}
              <td>
                {#if lock.lease}<Bar total={lock.lease.ttl_s} parts={{ accent: lock.lease.left_s }} />{lock.lease
                    .left_s} s{:else}–{/if}
              </td>
              <td class="wrap">
                {#each lock.waiters as waiter}<span class="tag">{waiter}</span>{:else}<span class="muted">
                    none
                  </span>{/each}
                {#if lock.waiter_count > lock.waiters.length}and {lock.waiter_count - lock.waiters.length} more{/if}
              </td>
              <td class="end">
                {#if lock.token && mayWrite(lock.key)}<button class="bad" onclick={() => release(lock)}>
                    Break
                  </button>{/if}
              </td>
            {/if}
          {/snippet}
        </Table>
        {#if is_partial}<footer>More locks are held. Enter a prefix to see them.</footer>{/if}
      </section>
      <p class="muted small">
        A holder renews its time while it lives. The fencing token grows with each new holder. The waiters of a job are
        its idle replicas, shown by their schedule.
      </p>
    {:else}
      <Empty
        title={app.session?.readable ? 'No locks that you may read' : 'No lock is held'}
        text="Locks, elections, semaphores, jobs and partitions appear here, also the locks of etcd’s clients."
        commands={['folkmoot lock deploy', 'folkmoot elect scheduler host-a', 'folkmoot every report 1m -- date']}
      />
    {/if}
  {/snippet}
</Loaded>
<ProblemsOf from={problems} where={({ kind }) => KINDS.includes(kind)} />
{#if list.error?.code === 'RESOURCE_EXHAUSTED'}<p>
    This page reads the names of all keys. In a large store, enter a prefix.
  </p>{/if}
