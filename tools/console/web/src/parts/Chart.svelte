<!-- @component Two series over time in seconds. The second is dashed. -->
<script lang="ts">
  import uPlot from 'uplot'
  import 'uplot/dist/uPlot.min.css'
  import { number } from '../lib/format'
  import { axesIn, colourIn } from '../lib/plot'

  type Props = { title: string; unit: string; times: number[]; series: Record<string, (number | null)[]> }
  const { title, unit, times, series }: Props = $props()
  const [HEIGHT, SECONDS_MIN] = [160, 30]
  let plot = $state.raw<uPlot>()
  let width = $state(0)
  let hovered = $state<number | null>()

  function mount(host: HTMLElement) {
    const colour = colourIn(host)
    const line = { width: 1.75, points: { show: false } }
    const options: uPlot.Options = {
      width: host.clientWidth,
      height: HEIGHT,
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, points: { show: false } },
      hooks: { setCursor: [({ cursor }) => (hovered = cursor.idx)] },
      scales: {
        x: {
          range: ({ data: [all] }) => {
            const end = all[all.length - 1] ?? Date.now() / 1000
            return [Math.min(all[0] ?? end, end - SECONDS_MIN), end]
          },
        },
        y: { range: (_, __, max) => [0, 1.15 * (max || 1)] },
      },
      axes: axesIn(host),
      series: [
        {},
        { ...line, stroke: colour('accent'), fill: colour('accent', 0.08) },
        { ...line, stroke: colour('ok'), dash: [5 * devicePixelRatio, 3 * devicePixelRatio] },
      ],
    }
    const made = (plot = new uPlot(options, [[], [], []], host))
    return () => made.destroy()
  }
  $effect(() => plot?.setSize({ width, height: HEIGHT }))
  $effect(() => plot?.setData([times, ...Object.values(series)]))
</script>

<section class="card">
  <header>
    <h2>{title}</h2>
    {#each Object.entries(series) as [name, values], index}
      {const value = $derived(values.at(hovered ?? -1))}
      <span class="small muted end">
        <i class={{ second: index }}></i>{name} <b>{value == null ? '–' : number(value) + unit}</b>
      </span>
    {/each}
  </header>
  <div role="img" aria-label="{title} since the page was opened" bind:clientWidth={width} {@attach mount}></div>
</section>

<style>
  i {
    display: inline-block;
    width: 14px;
    margin: 0 6px;
    border-top: 2px solid var(--accent);
    vertical-align: middle;
  }
  i.second {
    border-top: 2px dashed var(--ok);
  }
  b {
    color: var(--text);
    font-weight: 600;
  }
</style>
