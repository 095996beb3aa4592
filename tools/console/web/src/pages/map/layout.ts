/** Chooses the part of the map to draw, and places it. */

import dagre from '@dagrejs/dagre'
import type { ServiceMap } from '../../lib/api'

type Call = ServiceMap['calls'][number]
export type Point = { x: number; y: number }
/** The services are positions in the map's list. */
export type Graph = { services: number[]; calls: Call[] }
export type Layout = { width: number; height: number; centres: Map<number, Point>; paths: (Call & { d: string })[] }

export const NODE = { width: 168, height: 48 }
/** Room for the tip of an arrow, and for the outline of a focused service. */
const MARGIN = 8

/** Returns the services that are at most `steps` calls before or after one of `starts`, and the calls on the way. */
export function around(calls: Call[], starts: number[], steps: number): Graph {
  const kept = new Set<Call>()
  for (const [near, far] of [
    ['from', 'to'],
    ['to', 'from'],
  ] as const) {
    const reached = new Set(starts)
    for (let step = 0; step < steps; step++) {
      for (const call of calls.filter((call) => reached.has(call[near]))) {
        kept.add(call)
        reached.add(call[far])
      }
    }
  }
  const { services } = whole([...kept])
  return { services: [...new Set([...starts, ...services])], calls: [...kept] }
}

/** With more callers or callees, a service's arrows would hide all others. */
const ARROWS_MAX = 12

/** Returns the numbers of callers and of callees that are too large to draw, by service. */
export function hubsOf(calls: Call[]): Record<'callers' | 'callees', Map<number, number>> {
  const crowded = (end: keyof Call) => {
    const groups = [...Map.groupBy(calls, (call) => call[end])]
    return new Map(groups.filter(([, own]) => own.length > ARROWS_MAX).map(([service, own]) => [service, own.length]))
  }
  return { callers: crowded('to'), callees: crowded('from') }
}

/** Returns all services that call or are called. */
export const whole = (calls: Call[]): Graph => ({
  services: [...new Set(calls.flatMap(({ from, to }) => [from, to]))].sort((one, other) => one - other),
  calls,
})

/** Returns a curve through the points that is level at each of them. */
function curve(points: Point[]): string {
  const segment = ({ x, y }: Point, at: number) => {
    const before = points[at - 1]
    if (!before) return `M${x},${y}`
    const middle = (before.x + x) / 2
    return `C${middle},${before.y} ${middle},${y} ${x},${y}`
  }
  return points.map(segment).join('')
}

/** Puts callers to the left of their callees. */
export function layOut({ services, calls }: Graph): Layout {
  const graph = new dagre.graphlib.Graph()
  graph.setGraph({ rankdir: 'LR', nodesep: 24, edgesep: 6, ranksep: 72, marginx: MARGIN, marginy: MARGIN })
  for (const service of services) graph.setNode(String(service), { ...NODE })
  for (const { from, to } of calls) graph.setEdge(String(from), String(to), {})
  dagre.layout(graph)

  // The library's own bounds leave out some bends of the arrows.
  const bendsOf = ({ from, to }: Call): Point[] => graph.edge(String(from), String(to)).points
  const levels = calls.flatMap(bendsOf).map(({ y }) => y)
  const shift = Math.max(0, MARGIN - Math.min(...levels))
  const shifted = ({ x, y }: Point) => ({ x, y: y + shift })
  const centre = (service: number) => shifted(graph.node(String(service)))

  const path = (call: Call) => {
    const [from, to] = [centre(call.from), centre(call.to)]
    // A call in a cycle may point to the left. It leaves and arrives below the middle, clear of the opposite call.
    const side = Math.sign(to.x - from.x) * (NODE.width / 2)
    const drop = side < 0 ? NODE.height / 4 : 0
    // The first and the last bend lie on the services, and every second one in the gap between two columns.
    const passed = bendsOf(call)
      .slice(1, -1)
      .filter((_, at) => at % 2)
    const across = passed.map(shifted).flatMap(({ x, y }) => [x - side, x + side].map((x) => ({ x, y })))
    return {
      ...call,
      d: curve([{ x: from.x + side, y: from.y + drop }, ...across, { x: to.x - side, y: to.y + drop }]),
    }
  }
  const { width = 0, height = 0 } = graph.graph()
  return {
    width,
    height: shift + Math.max(height, MARGIN + Math.max(...levels)),
    centres: new Map(services.map((one) => [one, centre(one)])),
    paths: calls.map(path),
  }
}
