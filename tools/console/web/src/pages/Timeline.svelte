<script lang="ts">
  import { app, here, param } from '../lib/app.svelte'
  import { clock } from '../lib/format'
  import Events from '../parts/Events.svelte'

  const PERIODS = [
    { name: '15m', text: 'Last 15 minutes', seconds: 900 },
    { name: '1h', text: 'Last hour', seconds: 3600 },
    { name: '6h', text: 'Last 6 hours', seconds: 21_600 },
    { name: '24h', text: 'Last 24 hours', seconds: 86_400 },
    { name: '7d', text: 'Last 7 days', seconds: 604_800 },
  ] as const
  const since = param('since')
  const subject = param('subject')
  const failures = param('failures')
  const unfolded = param('unfolded')
  const period = $derived(PERIODS.find(({ name }) => name === since.value) ?? PERIODS[1])
  const releases = param('releases')
  /** The bounds of a fixed period; 0 for none. One without an end reaches the present. */
  const from = $derived(Date.parse(app.params.get('from') ?? '') || 0)
  const until = $derived(Date.parse(app.params.get('until') ?? '') || 0)
  const title = $derived(from ? `${clock(from, app.now)} to ${until ? clock(until, app.now) : 'now'}` : period.text)

  function fixed(until_ms: number) {
    const start = from || until_ms - period.seconds * 1000
    return here({ since: null, from: new Date(start).toJSON(), until: new Date(until_ms).toJSON() })
  }
</script>

{#snippet toggle(text: string, option: { value: string })}
  <button aria-pressed={!!option.value} onclick={() => (option.value = option.value ? '' : 'yes')}>{text}</button>
{/snippet}

<div class="row">
  <h1 class="grow">Timeline</h1>
  <!-- A subject must match in full, so the filter applies on Enter, or when it is cleared. -->
  <input
    type="search"
    aria-label="Subject"
    placeholder="Subject, such as job:"
    value={subject.value}
    onchange={({ currentTarget }) => (subject.value = currentTarget.value.trim())}
    oninput={({ currentTarget }) => currentTarget.value || (subject.value = '')}
  />
  <select
    aria-label="Period"
    bind:value={
      () => (from ? '' : period.name), (name) => location.replace(here({ since: name, from: null, until: null }))
    }
  >
    {#if from}<option value="">Fixed period</option>{/if}
    {#each PERIODS as { name, text }}<option value={name}>{text}</option>{/each}
  </select>
  {#if subject.value}{@render toggle('With releases', releases)}{/if}
  {@render toggle('Failures only', failures)}
  {@render toggle('Show repeats', unfolded)}
</div>
<Events
  title="{title}, newest first"
  linkToPeriod={until ? undefined : fixed}
  query={{
    seconds: period.seconds,
    since_ms: from || undefined,
    until_ms: until || undefined,
    with_releases: !!releases.value,
    selector: subject.value || null,
    only_failures: !!failures.value,
    is_unfolded: !!unfolded.value,
  }}
/>
