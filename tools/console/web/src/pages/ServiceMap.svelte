<!-- @component Who calls whom, coloured by health. -->
<script lang="ts">
  import { link, param } from '../lib/app.svelte'
  import { count } from '../lib/format'
  import { every, Live, problemsBelow } from '../lib/live.svelte'
  import { nameOf, pageOf, selectorOf, worstOf } from '../lib/subjects'
  import Empty from '../parts/Empty.svelte'
  import Loaded from '../parts/Loaded.svelte'
  import Status from '../parts/Status.svelte'
  import Diagram from './map/Diagram.svelte'
  import { around, hubsOf, whole } from './map/layout'
  import { healthOf } from './services/health'

  /** A larger graph takes seconds to lay out, and nobody can read it. */
  const SERVICES_MAX = 250
  const CALLS_MAX = 600
  /** Beyond this, the page begins with a list, in which you choose what to draw. */
  const SMALL_MAX = 40
  const LISTED_MAX = 200
  /** Similar names often differ at their ends, so a longer one loses its middle. */
  const NAME_CHARS_MAX = 17

  const live = new Live('service_page/map', () => ({}), every(2000), { isHeavy: true })
  const problems = problemsBelow(() => (live.data ? 'services/' : null))
  const worst = $derived(worstOf(problems.data?.problems))
  const calls = $derived(live.data?.calls ?? [])
  const services = $derived(
    (live.data?.services ?? []).map(({ service, health }, at) => ({
      at,
      service,
      name: nameOf(service),
      ...healthOf(health, worst.has(selectorOf(service))),
    })),
  )

  const focus = param('focus')
  const steps = param('steps')
  const show = param('show')
  const isOnlyUnhealthy = $derived(show.value === 'unhealthy')
  const isUnhealthy = ({ tone }: { tone: string }) => tone === 'bad' || tone === 'warn'
  /** The services in the middle of the picture; null for the whole map. */
  const chosen = $derived.by(() => {
    const text = focus.value.trim().toLowerCase()
    if (!text && !isOnlyUnhealthy) return null
    const exact = services.filter(({ name }) => name.toLowerCase() === text)
    const named = exact.length ? exact : services.filter(({ name }) => name.toLowerCase().includes(text))
    return named.filter((one) => !isOnlyUnhealthy || isUnhealthy(one)).map(({ at }) => at)
  })
  const hubs = $derived(hubsOf(calls))
  const graph = $derived.by(() => {
    // The call of a chosen service to a hub is still drawn.
    const isDrawn = ({ from, to }: { from: number; to: number }) =>
      (!hubs.callers.has(to) || chosen?.includes(from)) && (!hubs.callees.has(from) || chosen?.includes(to))
    const drawn = calls.filter(isDrawn)
    return chosen ? around(drawn, chosen, steps.value === '2' ? 2 : 1) : whole(drawn)
  })
  const start = $derived(chosen?.[0] ?? graph.services.find((at) => services[at]?.tone === 'bad') ?? graph.services[0])
  const isLarge = $derived(!chosen && graph.services.length > SMALL_MAX)
  const isListOnly = $derived(isLarge && show.value !== 'all')
  const isHub = ({ at }: { at: number }) => hubs.callers.has(at) || hubs.callees.has(at)
  const notable = $derived(chosen ? [] : services.filter((one) => isHub(one) || (isLarge && isUnhealthy(one))))
  /** For one chosen hub, its neighbours. Otherwise, the services without an arrow. */
  const unconnected = $derived.by(() => {
    const drawn = new Set([...(isListOnly ? [] : graph.services), ...notable.map(({ at }) => at)])
    const near = chosen?.length === 1 ? around(calls, chosen, 1).services : []
    const rest = services.filter(({ at }) => !drawn.has(at) && (!chosen || near.includes(at)))
    return rest.sort((one, other) => Number(isUnhealthy(other)) - Number(isUnhealthy(one)))
  })
  const calleesOf = $derived(Map.groupBy(calls, ({ from }) => from))
  const shortened = (name: string) => (name.length > NAME_CHARS_MAX ? `${name.slice(0, 8)}…${name.slice(-7)}` : name)
</script>

{#snippet box(at: number, isFocusLink = false)}
  {const one = $derived(services[at])}
  {#if one}
    {const callees = $derived(calleesOf.get(at)?.map(({ to }) => services[to]?.name))}
    <a
      class={['box', one.tone, { chosen: chosen?.includes(at) }]}
      href={isFocusLink ? link('map', { focus: one.name }) : pageOf(one.service)}
      title={one.name}
    >
      <span class="row title">
        <strong class="clip grow">{shortened(one.name)}</strong>
        {#if hubs.callers.has(at)}<span class="small muted">{hubs.callers.get(at)} callers</span>
        {:else if hubs.callees.has(at)}<span class="small muted">calls {hubs.callees.get(at)}</span>{/if}
      </span>
      <span class="small"><Status tone={one.tone} text={one.text} /></span>
      {#if callees}<span class="unseen">Calls {callees.join(', ')}</span>{/if}
    </a>
  {/if}
{/snippet}

{#snippet grid(title: string, listed: { at: number }[])}
  {#if listed.length}
    <section class="card">
      <header><h2>{title}</h2></header>
      <ul class="pad">
        {#each listed.slice(0, LISTED_MAX) as { at } (at)}<li>
            {@render box(at, isLarge || !!chosen || isHub({ at }))}
          </li>{/each}
      </ul>
      {#if listed.length > LISTED_MAX}
        <footer><a href={link('services')}>{count(listed.length - LISTED_MAX, 'more service')}</a></footer>
      {/if}
    </section>
  {/if}
{/snippet}

<div class="row controls">
  <h1 class="grow">Service map</h1>
  {#if isLarge}
    <button type="button" aria-pressed={!isListOnly} onclick={() => (show.value = isListOnly ? 'all' : '')}>
      Draw all
    </button>
  {:else if chosen}
    <select aria-label="Neighbours" bind:value={steps.value}>
      <option value="">Direct calls</option>
      <option value="2">Two steps</option>
    </select>
  {/if}
  <button
    type="button"
    aria-pressed={isOnlyUnhealthy}
    onclick={() => (show.value = isOnlyUnhealthy ? '' : 'unhealthy')}
  >
    Only unhealthy
  </button>
  <input type="search" aria-label="Focus on a service" placeholder="Focus on a service" bind:value={focus.value} />
</div>
<Loaded from={live}>
  {#snippet children({ gaps })}
    {#each gaps as text}<div class="notice warn"><Status tone="warn" {text} /></div>{/each}
    {#if isListOnly}<p class="muted">Choose one of these {services.length} services to see its calls.</p>{/if}
    {@render grid(isLarge ? 'Unhealthy, or with many calls' : 'Too many calls to draw', notable)}
    {#if isListOnly}
      <!-- The list below has all other services. -->
    {:else if graph.services.length > SERVICES_MAX || graph.calls.length > CALLS_MAX}
      <Empty
        title="Too much for one picture"
        text="There are {count(graph.calls.length, 'call')} between {count(
          graph.services.length,
          'service',
        )}. Focus on a service, or show only the unhealthy ones."
      />
    {:else if graph.services.length}
      <section class="card" aria-label="Calls">
        <Diagram {graph} {start} isBroken={(at) => services[at]?.tone === 'bad'} {box} />
      </section>
    {:else if chosen}
      <Empty
        title="No service matches"
        text={isOnlyUnhealthy ? 'None of these services is unhealthy.' : 'Check the name.'}
      />
    {:else if !calls.length}
      <Empty
        title="No calls yet"
        text="A registered service appears here once it uses a balancer or an HTTP adapter. Without an SDK, list its callees in an attribute."
        commands={['folkmoot registry register shop 10.0.0.7:8080 --attr folkmoot-calls=orders,search']}
      />
    {/if}
    {@render grid(chosen ? 'Its other callers and callees' : 'Other services', unconnected)}
  {/snippet}
</Loaded>

<style>
  .controls {
    flex-wrap: wrap;
  }
  ul {
    display: grid;
    grid-template-columns: repeat(auto-fill, minmax(168px, 1fr));
    grid-auto-rows: 48px;
    gap: var(--s2);
  }
  .box {
    position: relative;
    display: grid;
    grid-template-columns: minmax(0, 1fr);
    align-content: center;
    height: 100%;
    padding: 0 var(--s3);
    border: 1px solid color-mix(in srgb, var(--tone) 55%, var(--card));
    border-radius: var(--radius);
    background: color-mix(in srgb, var(--tone) 7%, var(--card));
    color: var(--text);
    line-height: 1.35;
    text-decoration: none;
    white-space: nowrap;
  }
  .title {
    flex-wrap: nowrap;
  }
  .box:hover,
  .chosen {
    border-color: var(--tone);
    box-shadow: 0 0 0 1px var(--tone);
  }
</style>
