<!-- @component A service's healthy, draining and failed instances over time, with its releases and crashes. -->
<script lang="ts">
  import uPlot from 'uplot'
  import 'uplot/dist/uPlot.min.css'
  import { param } from '../../lib/app.svelte'
  import { count } from '../../lib/format'
  import { every, Live } from '../../lib/live.svelte'
  import { axesIn, colourIn } from '../../lib/plot'
  import Problem from '../../parts/Problem.svelte'
  import Time from '../../parts/Time.svelte'

  const { namespace, service, configs }: { namespace: string; service: string; configs: string[] } = $props()
  const HEIGHT = 150
  const SECONDS_MIN = 30
  const PERIODS = ['1', '6', '24']
  /** From the bottom of the stack to its top. */
  const LAYERS = [
    ['healthy', 'ok'],
    ['draining', 'muted'],
    ['failed', 'bad'],
  ] as const

  const period = param('hours')
  const hours = $derived(PERIODS.includes(period.value) ? period.value : '6')
  const live = new Live(
    'service_page/history',
    () => ({ namespace, service, hours: Number(hours), configs }),
    every(3000),
    { isHeavy: true },
  )
  const samples = $derived(live.data?.health?.samples ?? [])
  const crashes = $derived(live.data?.health?.crashes_ms ?? [])
  const releases = $derived(live.data?.releases ?? [])

  let plot = $state.raw<uPlot>()
  let width = $state(0)
  let pointedMs = $state<number>()
  const shown = $derived(samples.findLast(({ time_ms }) => time_ms <= (pointedMs ?? Infinity)))
  const release = $derived(releases.findLast(({ time_ms }) => (time_ms ?? 0) <= (pointedMs ?? Infinity)))

  function drawMarks(chart: uPlot, timesMs: number[], colour: string, dash: number[]) {
    const { ctx, bbox } = chart
    ctx.save()
    Object.assign(ctx, { strokeStyle: colour, lineWidth: 1.5 * devicePixelRatio })
    ctx.setLineDash(dash.map((length) => length * devicePixelRatio))
    ctx.beginPath()
    for (const x of timesMs.map((ms) => chart.valToPos(ms / 1000, 'x', true))) {
      if (x < bbox.left || x > bbox.left + bbox.width) continue
      ctx.moveTo(x, bbox.top)
      ctx.lineTo(x, bbox.top + bbox.height)
    }
    ctx.stroke()
    ctx.restore()
  }

  function mount(host: HTMLElement) {
    const colour = colourIn(host)
    const [timeAxis, countAxis] = axesIn(host)
    const layer = (name: string) => ({
      paths: uPlot.paths.stepped?.({ align: 1 }),
      points: { show: false },
      stroke: colour(name),
      fill: colour(name, 0.2),
      width: 1.5,
    })
    const drawAllMarks = (chart: uPlot) => {
      const published = releases.map(({ time_ms }) => time_ms ?? 0)
      drawMarks(chart, published, colour('accent')(), [5, 3])
      drawMarks(chart, crashes, colour('bad')(), [1.5, 2.5])
    }
    const follow = (chart: uPlot) => {
      const left = chart.cursor.left ?? -1
      pointedMs = left < 0 ? undefined : 1000 * chart.posToVal(left, 'x')
    }
    const options: uPlot.Options = {
      width: host.clientWidth,
      height: HEIGHT,
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, points: { show: false } },
      hooks: { setCursor: [follow], draw: [drawAllMarks] },
      scales: {
        x: { range: (_, first, last) => [Math.min(first, last - SECONDS_MIN), last] },
        y: { range: (_, __, max) => [0, 1.2 * (max || 1)] },
      },
      axes: [timeAxis, { ...countAxis, size: 40, incrs: [1, 2, 5, 10, 20, 50, 100, 200, 500, 1e3, 5e3, 1e4, 1e5] }],
      // The top layer is drawn first, so that a lower one with the same total covers its line.
      series: [{}, ...LAYERS.toReversed().map(([, name]) => layer(name))],
      bands: [{ series: [1, 2] }, { series: [2, 3] }],
    }
    const made = new uPlot(options, [[], [], [], []], host)
    plot = made
    return () => made.destroy()
  }

  $effect(() => plot?.setSize({ width, height: HEIGHT }))
  $effect(() =>
    plot?.setData([
      samples.map(({ time_ms }) => time_ms / 1000),
      samples.map(({ healthy, draining, failed }) => healthy + draining + failed),
      samples.map(({ healthy, draining }) => healthy + draining),
      samples.map(({ healthy }) => healthy),
    ]),
  )

  const description = $derived(
    `Instances over time. Healthy now: ${samples.at(-1)?.healthy}. Releases: ${releases.length}. Crashes: ${crashes.length}.`,
  )
</script>

<Problem error={live.error} isStale={!!live.data} />
{#if live.data?.health !== null}
  <section class="card">
    <header>
      <h2>Health over time</h2>
      {#each LAYERS as [name, colour]}
        <span class="small muted"><i style:--tone="var(--{colour})"></i>{name} <b>{shown?.[name] ?? '–'}</b></span>
      {/each}
      {#if releases.length}<span class="small muted"><i class="mark accent"></i>release</span>{/if}
      {#if crashes.length}<span class="small muted"><i class="mark crash bad"></i>crash</span>{/if}
      <select aria-label="Period" bind:value={() => hours, (value) => (period.value = value)}>
        {#each PERIODS as value}<option {value}>Up to {count(Number(value), 'hour')}</option>{/each}
      </select>
    </header>
    {#if samples.length}
      <div role="img" aria-label={description} bind:clientWidth={width} {@attach mount}></div>
    {:else}
      <p class="pad muted">{live.data ? 'The history has no instance in this period.' : 'Loading…'}</p>
    {/if}
    {#if release}<footer class="small clip"><Time ms={release.time_ms} withClock /> {release.text}</footer>{/if}
  </section>
{/if}

<style>
  i {
    display: inline-block;
    width: 10px;
    height: 10px;
    margin: 0 6px;
    border-top: 2px solid var(--tone);
    background: color-mix(in srgb, var(--tone) 20%, transparent);
    vertical-align: -1px;
  }
  .mark {
    width: 0;
    border: 0;
    border-left: 2px dashed var(--tone);
    background: none;
  }
  .crash {
    border-left-style: dotted;
  }
  b {
    color: var(--text);
    font-weight: 600;
  }
</style>
