<!-- @component The events of a period, newest first. -->
<script lang="ts">
  import type { Calls } from '../lib/api'
  import { app, here, link } from '../lib/app.svelte'
  import { count, number } from '../lib/format'
  import { every, Live } from '../lib/live.svelte'
  import { nameOf, pageOf, registrationOf, selectorOf } from '../lib/subjects'
  import Loaded from './Loaded.svelte'
  import Status from './Status.svelte'
  import Table from './Table.svelte'
  import Time from './Time.svelte'

  type Props = {
    title: string
    query: Calls['events/list'][0]
    linkToPeriod?: (until_ms: number) => string
    portion?: number
  }
  const { title, query, linkToPeriod, portion }: Props = $props()
  const list = new Live('events/list', () => query, every(2000), { isHeavy: true })
</script>

<Loaded from={list}>
  {#snippet children({ events, omitted, gap, until_ms })}
    {#if gap}<div class="notice warn"><Status tone="warn" text={gap} /></div>{/if}
    <section class="card">
      <header>
        <h2>{title}</h2>
        {#if linkToPeriod}<a href={linkToPeriod(until_ms)}>Fix period</a>{/if}
      </header>
      <Table
        label="Events"
        titles={['Time', 'Event', 'Subject', 'Author']}
        rows={events.toReversed()}
        {portion}
        id={({ revision, time_ms, text }) => `${revision} ${time_ms} ${text}`}
        empty="No {query.only_failures ? 'failure' : 'event'} is recorded for this period."
      >
        {#snippet cells({ time_ms, text, subject, instance, author, is_bad, folded, crash_loop })}
          <td><Time ms={time_ms} withClock /></td>
          <td class="wrap long">
            {#if is_bad}<span class="unseen">Bad:</span><Status tone="bad" {text} />{:else}{text}{/if}
            {#if folded}
              {const repeats = $derived({ subject: selectorOf(subject), unfolded: 'yes' })}
              {const href = $derived(app.page === 'timeline' ? here(repeats) : link('timeline', repeats))}
              <div class="small">
                {#if crash_loop}
                  <span class="tag bad">Crash loop</span>
                  <a {href}>{number(crash_loop.crashes)} crashes since <Time ms={crash_loop.since_ms} withClock /></a>
                {:else}
                  <a {href}>{number(folded)} more like this</a>
                {/if}
              </div>
            {/if}
          </td>
          <td class={['subject', { wrap: instance }]}>
            <a href={pageOf(subject)}>{nameOf(subject) || 'Cluster'}</a>
            {#if instance && subject.kind === 'service'}
              <br />
              <a class="tag" href={registrationOf(subject, instance)}>
                {instance}
              </a>
            {:else}
              <span class="muted small">{subject.kind}</span>
            {/if}
          </td>
          <td class="muted">{author || '–'}</td>
        {/snippet}
      </Table>
      {#if omitted}
        <footer>
          {count(omitted, 'older event')} left out. Select a subject, or use <code>folkmoot events</code>.
        </footer>
      {/if}
    </section>
  {/snippet}
</Loaded>

<style>
  /* Two links above each other must each be large enough to hit, whatever the font. */
  .subject a {
    display: inline-block;
    line-height: var(--s5);
  }
</style>
