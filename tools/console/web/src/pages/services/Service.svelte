<!-- @component One service, with all that belongs to it. -->
<script lang="ts">
  import { link } from '../../lib/app.svelte'
  import { sh } from '../../lib/format'
  import { every, Live } from '../../lib/live.svelte'
  import { eventsOf, nameOf, selectorOf, service as subjectOf } from '../../lib/subjects'
  import Command from '../../parts/Command.svelte'
  import Events from '../../parts/Events.svelte'
  import Problem from '../../parts/Problem.svelte'
  import ProblemList from '../../parts/ProblemList.svelte'
  import Status from '../../parts/Status.svelte'
  import Namespace from '../configuration/Namespace.svelte'
  import HealthChart from './HealthChart.svelte'
  import Instances from './Instances.svelte'
  import Neighbours from './Neighbours.svelte'
  import Work from './Work.svelte'

  const { namespace, service }: { namespace: string; service: string } = $props()
  const HOUR_SECONDS = 3600
  const subject = $derived(subjectOf(namespace, service))
  // The instances have the page's only watch.
  const poll = every(2000)
  const live = new Live('service_page/get', () => ({ namespace, service }), poll, { isHeavy: true })
  const summary = $derived(live.data)
  const parts = $derived(summary?.subjects.filter(({ kind }) => kind !== 'service') ?? [])
  const configs = $derived(parts.filter(({ kind }) => kind === 'config').map(({ name }) => name))
</script>

<div class="row">
  <h1 class="grow"><a class="muted" href={link('services')}>Services /</a> {service}</h1>
  <a class="related" href={link('configuration', { namespace: configs[0] })}>Configuration</a>
  <a class="related" href={link('map', { focus: nameOf(subject) })}>On the map</a>
  <a class="related" href={eventsOf(subject)}>Events</a>
</div>
<Problem error={live.error} isStale={!!summary} />
<ProblemList problems={summary?.problems ?? []} />
{#if summary}<HealthChart {namespace} {service} {configs} />{/if}
<Instances {namespace} {service} />
{#each configs as name (name)}<Namespace namespace={name} trigger={poll} isSummary />{/each}
{#if summary}
  <Work {summary} />
  <div class="columns">
    <Neighbours title="Called by" rows={summary.callers} empty="No running service reports calling it." />
    <Neighbours title="Calls" rows={summary.callees} empty="No running instance reports a call." />
  </div>
  {#each summary.gaps as text}<Status tone="warn" {text} />{/each}
  <Events
    title="Events of the last hour, newest first"
    query={{ seconds: HOUR_SECONDS, selector: selectorOf(subject), also: parts.map(selectorOf) }}
    portion={10}
  />
{/if}
<Command text={sh`folkmoot service show ${nameOf(subject)}`} />
