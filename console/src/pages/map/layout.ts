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
      const next = calls.filter((call) => reached.has(call[near]))
      next.forEach((call) => (kept.add(call), reached.add(call[far])))
    }
  }
  const { services } = whole([...kept])
  return { services: [...new Set([...starts, ...services])], calls: [...kept] }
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

  const centre = (service: number): Point => graph.node(String(service))
  const path = (call: Call) => {
    const [from, to] = [centre(call.from), centre(call.to)]
    // A call in a cycle may point to the left. It leaves and arrives below the middle, clear of the opposite call.
    const side = Math.sign(to.x - from.x) * (NODE.width / 2)
    const drop = side < 0 ? NODE.height / 4 : 0
    // The first and the last of these lie on the services, and every second one in the gap between two columns.
    const bends: Point[] = graph.edge(String(call.from), String(call.to)).points
    const passed = bends.slice(1, -1).filter((_, at) => at % 2)
    const across = passed.flatMap(({ x, y }) => [x - side, x + side].map((x) => ({ x, y })))
    return {
      ...call,
      d: curve([{ x: from.x + side, y: from.y + drop }, ...across, { x: to.x - side, y: to.y + drop }]),
    }
  }
  const { width = 0, height = 0 } = graph.graph()
  return { width, height, centres: new Map(services.map((one) => [one, centre(one)])), paths: calls.map(path) }
}
