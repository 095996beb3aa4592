<script lang="ts">
  import { param } from '../lib/app.svelte'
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
  <select aria-label="Period" bind:value={() => period.name, (name) => (since.value = name)}>
    {#each PERIODS as { name, text }}<option value={name}>{text}</option>{/each}
  </select>
  {@render toggle('Failures only', failures)}
  {@render toggle('Show repeats', unfolded)}
</div>
<Events
  title="{period.text}, newest first"
  query={{
    seconds: period.seconds,
    selector: subject.value || null,
    only_failures: !!failures.value,
    is_unfolded: !!unfolded.value,
  }}
/>
