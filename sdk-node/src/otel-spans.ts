/** @internal Spans and `traceparent` through OpenTelemetry. Only `folkmoot/otel` imports this module. */

import { inspect } from 'node:util'
import { isSpanContextValid, type Span, SpanStatusCode, type Tracer, trace } from '@opentelemetry/api'
import { FolkmootError } from './errors.js'
import { tracing } from './tracing.js'

/** @internal Creates spans with this tracer, and lets all further calls carry the current span. */
export function installSpans(tracer: Tracer): void {
  tracing.spans = {
    parent: traceParent,

    lockWait(name, mode, wait) {
      const attributes = { 'folkmoot.name': name, 'folkmoot.lock.mode': mode }
      return tracer.startActiveSpan('folkmoot.lock.wait', { attributes }, (span) => endAfter(span, wait))
    },

    tick(name, tick, work) {
      const attributes = {
        'folkmoot.name': name,
        'folkmoot.tick.time_ms': tick.timeMs,
        'folkmoot.tick.attempt': tick.attempt,
      }
      // Each tick begins a trace, because a job outlives the span in which it was started.
      return tracer.startActiveSpan('folkmoot.tick', { attributes, root: true }, (span) =>
        endAfter(span, async () => {
          const result = await work()
          if (tick.lostSignal.aborted) recordFailure(span, tick.lostSignal.reason)
          return result
        }),
      )
    },
  }
}

/** Does not use the application's propagator: a member reads only this format, and needs no baggage. */
function traceParent(): string | undefined {
  const span = trace.getActiveSpan()?.spanContext()
  if (span === undefined || !isSpanContextValid(span)) return undefined
  const flags = span.traceFlags.toString(16).padStart(2, '0')
  return `00-${span.traceId}-${span.spanId}-${flags}`.toLowerCase()
}

async function endAfter<T>(span: Span, work: () => Promise<T>): Promise<T> {
  try {
    return await work()
  } catch (thrown) {
    recordFailure(span, thrown)
    throw thrown
  } finally {
    span.end()
  }
}

function recordFailure(span: Span, thrown: unknown): void {
  const error = thrown instanceof Error ? thrown : new Error(inspect(thrown))
  span.recordException(error)
  span.setAttribute('error.type', error instanceof FolkmootError ? error.code : error.name)
  span.setStatus({ code: SpanStatusCode.ERROR, message: error.message })
}
