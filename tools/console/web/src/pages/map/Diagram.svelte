<!-- @component Services as boxes, and their calls as arrows. Pointing at a service brings out its calls. -->
<script lang="ts">
  import { type Snippet, untrack } from 'svelte'
  import { type Graph, layOut, NODE } from './layout'

  type Props = {
    graph: Graph
    /** The service that is scrolled into view. */
    start?: number
    isBroken: (service: number) => boolean
    box: Snippet<[number]>
  }
  const { graph, start, isBroken, box }: Props = $props()
  /** Below this, names are hard to read, so the map scrolls instead. */
  const SCALE_MIN = 0.75
  /** The part of the window's height that the frame has for the map. */
  const HEIGHT_SHARE = 0.6

  // A change of health must not move anything.
  const shape = $derived(JSON.stringify(graph))
  const layout = $derived(layOut(JSON.parse(shape)))
  let room = $state(0)
  let windowHeight = $state(0)
  let isFitted = $state(false)
  const readable = $derived(Math.max(SCALE_MIN, Math.min(1, room / layout.width)))
  const fitting = $derived(Math.min(readable, room / layout.width, (HEIGHT_SHARE * windowHeight) / layout.height))
  const scale = $derived(isFitted ? fitting : readable)

  let frame = $state<HTMLElement>()
  $effect(() => {
    const centre = layout.centres.get(untrack(() => start) ?? -1)
    if (!frame || !centre) return
    frame.scrollTo(centre.x * scale - frame.clientWidth / 2, centre.y * scale - frame.clientHeight / 2)
  })

  let pointed = $state<number>()
  const isNear = ({ from, to }: { from: number; to: number }) => from === pointed || to === pointed
  const leftToRight = $derived([...layout.centres].sort(([, one], [, other]) => one.x - other.x || one.y - other.y))
</script>

<svelte:window bind:innerHeight={windowHeight} />

<div class="frame" bind:this={frame}>
  <div bind:clientWidth={room}></div>
  <div class="map" style:zoom={scale} style:width="{layout.width}px" style:height="{layout.height}px">
    <svg width={layout.width} height={layout.height} aria-hidden="true">
      {#each ['plain', 'near', 'broken'] as kind}
        <marker
          id="tip-{kind}"
          class={kind}
          viewBox="0 0 8 8"
          refX="8"
          refY="4"
          markerWidth="8"
          markerHeight="8"
          markerUnits="userSpaceOnUse"
          orient="auto"
        >
          <polygon points="0,0 8,4 0,8" />
        </marker>
      {/each}
      {#each layout.paths as call}
        {const kind = $derived(isBroken(call.to) ? 'broken' : isNear(call) ? 'near' : 'plain')}
        <path
          d={call.d}
          class={[kind, { faded: pointed !== undefined && !isNear(call) }]}
          marker-end="url(#tip-{kind})"
        />
      {/each}
    </svg>
    <ul>
      {#each leftToRight as [service, { x, y }] (service)}
        <li
          style:left="{x - NODE.width / 2}px"
          style:top="{y - NODE.height / 2}px"
          style:width="{NODE.width}px"
          style:height="{NODE.height}px"
          onpointerenter={() => (pointed = service)}
          onpointerleave={() => (pointed = undefined)}
          onfocusin={() => (pointed = service)}
          onfocusout={() => (pointed = undefined)}
        >
          {@render box(service)}
        </li>
      {/each}
    </ul>
  </div>
</div>
<footer class="row small">
  <span class="grow">An arrow points from a caller to its callee. A dashed one has no healthy instance to go to.</span>
  {#if fitting < readable}
    <button type="button" class="small" aria-pressed={isFitted} onclick={() => (isFitted = !isFitted)}>
      Fit to screen
    </button>
  {/if}
</footer>

<style>
  .frame {
    max-height: 68vh;
    padding: var(--s5) var(--s4);
    overflow: auto;
  }
  .map {
    position: relative;
    margin: auto;
  }
  li {
    position: absolute;
  }
  svg {
    display: block;
    overflow: visible;
  }
  path {
    fill: none;
    stroke: var(--tone);
    stroke-width: 1.25;
  }
  polygon {
    fill: var(--tone);
  }
  .plain {
    --tone: var(--edge);
  }
  .near {
    --tone: var(--accent);
    stroke-width: 2;
  }
  .broken {
    --tone: var(--bad);
    stroke-dasharray: 5 4;
  }
  .faded {
    opacity: 0.15;
  }
</style>
