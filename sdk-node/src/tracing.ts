/** @internal The points at which the client creates spans. They do nothing until `folkmoot/otel` installs a tracer. */

import { setTraceParent } from '../native.cjs'

/** @internal */
export interface TracedTick {
  readonly timeMs: number
  readonly attempt: number
  readonly lostSignal: AbortSignal
}

/** @internal */
export interface Spans {
  /** Returns the `traceparent` of the current span, if there is one. */
  parent(): string | undefined
  lockWait<T>(name: string, mode: string, wait: () => Promise<T>): Promise<T>
  tick<T>(name: string, tick: TracedTick, work: () => Promise<T>): Promise<T>
}

/** @internal */
export const tracing: { spans: Spans } = {
  spans: {
    parent: () => undefined,
    lockWait: (_name, _mode, wait) => wait(),
    tick: (_name, _tick, work) => work(),
  },
}

/** @internal Starts a native call as a child of the current span. */
export function inTrace<T>(start: () => T): T {
  const parent = tracing.spans.parent()
  if (parent === undefined) return start()
  setTraceParent(parent)
  try {
    return start()
  } finally {
    setTraceParent(undefined)
  }
}
