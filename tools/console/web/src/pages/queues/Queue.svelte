<!-- @component One queue: its oldest dead letters and messages. -->
<script lang="ts">
  import type { Message, Subject } from '../../lib/api'
  import { app, call, confirm, here, link, mayWrite } from '../../lib/app.svelte'
  import { capital, count, number, sh, size, toKey, trouble } from '../../lib/format'
  import { every, Live, problemsBelow } from '../../lib/live.svelte'
  import { eventsOf, prefixOf } from '../../lib/subjects'
  import Loaded from '../../parts/Loaded.svelte'
  import ProblemsOf from '../../parts/ProblemsOf.svelte'
  import Status from '../../parts/Status.svelte'
  import Table from '../../parts/Table.svelte'
  import Tiles from '../../parts/Tiles.svelte'
  import Time from '../../parts/Time.svelte'
  import WholeMessage from './Message.svelte'

  const { name }: { name: string } = $props()
  const subject: Subject = $derived({ kind: 'queue', name })
  const live = new Live('queues/get', () => ({ name }), every(2000), { isHeavy: true })
  const problems = problemsBelow(() => prefixOf(subject))
  const mayChange = $derived(mayWrite(toKey(prefixOf(subject))))
  const tones = { ready: 'idle', held: 'ok', retrying: 'warn', dead: 'bad' } as const

  /** Only messages that the page has shown are changed, so a new dead letter is never deleted unseen. */
  function change(action: 'retry' | 'delete', messages: Message[]) {
    const request = { name, action, ids: messages.map(({ id }) => id) }
    const words = request.ids.map((key) => sh` ${{ key }}`).join('')
    confirm({
      title: `${capital(action)} ${count(messages.length, 'message')} of ${name}`,
      text:
        action === 'retry'
          ? 'Each is delivered again now, with all its attempts. A dead letter joins the end of the queue, with a new id.'
          : 'Each is deleted for good, and is never delivered.',
      button: capital(action),
      isDangerous: action === 'delete',
      command: () => sh`folkmoot queue ${action} ${request.name}` + words,
      run: () => call('queues/change', request),
      done: action === 'retry' ? 'Retried' : 'Deleted',
    })
  }
</script>

{#snippet table(title: string, rows: Message[], total: number)}
  <section class="card">
    <header>
      <h2>{title}</h2>
      {#if mayChange && rows.length > 1 && rows[0]?.state === 'dead'}
        <button class="small" onclick={() => change('retry', rows)}>Retry these {rows.length}</button>
        <button class="small bad" onclick={() => change('delete', rows)}>Delete these {rows.length}</button>
      {/if}
    </header>
    <Table
      label={title}
      titles={['Value', 'State', '>Attempts', 'First delivery', 'Last error', 'Actions']}
      {rows}
      id={({ id }) => id}
      empty={total ? 'None could be read.' : 'None.'}
    >
      {#snippet cells(message)}
        <td class="wrap">
          <code>{message.excerpt ?? 'value hidden'}</code>
          <div class="muted small">
            <a href={here({ message: message.id })}>{message.id}</a>, {size(message.size_bytes)}
          </div>
        </td>
        <td><Status tone={tones[message.state]} text={capital(message.state)} /></td>
        <td class="end">{message.attempts}</td>
        <td>
          {#if message.since_ms}<Time ms={message.since_ms} />{:else}–{/if}
        </td>
        <td class="wrap">{message.error ?? ''}</td>
        <td class="end">
          {#if mayChange && message.state !== 'held'}
            {#if message.state !== 'ready'}<button onclick={() => change('retry', [message])}>Retry</button>{/if}
            <button class="bad" onclick={() => change('delete', [message])}>Delete</button>
          {/if}
        </td>
      {/snippet}
    </Table>
    {#if total > rows.length}
      <footer>The oldest {rows.length} of {number(total)}. <code>folkmoot queue</code> handles all.</footer>
    {/if}
  </section>
{/snippet}

<div class="row">
  <h1 class="grow"><a class="muted" href={link('queues')}>Queues /</a> {name}</h1>
  <a class="related" href={eventsOf(subject)}>Events</a>
</div>
<ProblemsOf from={problems} where={(other) => other.kind === 'queue' && other.name === name} />
{#each app.params.getAll('message').slice(0, 1) as id (id)}<WholeMessage {name} {id} />{/each}
<Loaded from={live}>
  {#snippet children({ counts, oldest })}
    <Tiles
      tiles={[
        ['Messages', number(counts.messages), 'not acknowledged yet'],
        ['Held', number(counts.held), 'by a receiver'],
        ['Retrying', number(counts.retrying), 'after a failure'],
        ['Dead letters', number(counts.dead), 'without attempts left', { tone: trouble({ warn: counts.dead > 0 }) }],
      ]}
    />
    {const dead = $derived(oldest.filter(({ state }) => state === 'dead'))}
    {const alive = $derived(oldest.filter(({ state }) => state !== 'dead'))}
    {@render table('Dead letters', dead, counts.dead)}
    {@render table('Messages', alive, counts.messages)}
  {/snippet}
</Loaded>
