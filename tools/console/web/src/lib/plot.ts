/** What the charts share. */

import type uPlot from 'uplot'

/** Returns the colour that a variable has in the current theme, which a canvas can't look up by itself. */
export const colourIn =
  (host: HTMLElement) =>
  (name: string, alpha = 1) =>
  (): string => {
    host.style.color = `var(--${name})`
    return getComputedStyle(host).color.replace(')', `, ${alpha})`)
  }

/** Returns the axis of time, in seconds, and that of the values. */
export function axesIn(host: HTMLElement): [uPlot.Axis, uPlot.Axis] {
  const colour = colourIn(host)
  const axis = { stroke: colour('muted'), font: `11px ${getComputedStyle(host).fontFamily}`, ticks: { show: false } }
  const clock = (time: number) => new Date(1000 * time).toLocaleTimeString('en-GB')
  return [
    { ...axis, size: 28, space: 90, grid: { show: false }, values: (_, all) => all.map(clock) },
    { ...axis, size: 48, grid: { stroke: colour('line'), width: 1 } },
  ]
}
