// A receiver of OTLP over HTTP with JSON, for the tests of OpenTelemetry.
import { once } from 'node:events'
import { createServer, type Server } from 'node:http'
import type { AddressInfo } from 'node:net'
import { json } from 'node:stream/consumers'

export interface Attribute {
  key: string
  value: { stringValue?: string; intValue?: number; boolValue?: boolean }
}

interface Point {
  attributes: Attribute[]
  asDouble?: number
}

export interface Metric {
  name: string
  unit: string
  sum?: { isMonotonic: boolean; dataPoints: Point[] }
  gauge?: { dataPoints: Point[] }
}

export interface Span {
  name: string
  traceId: string
  spanId: string
  parentSpanId?: string
  attributes: Attribute[]
  status: { code: number; message?: string }
}

interface Export {
  resourceMetrics?: { scopeMetrics: { metrics: Metric[] }[] }[]
  resourceSpans?: { scopeSpans: { spans: Span[] }[] }[]
}

export class Receiver {
  /** The metrics of the latest export. */
  metrics: Metric[] = []
  /** The spans of all exports. */
  readonly spans: Span[] = []

  private readonly server: Server = createServer(async (request, response) => {
    const { resourceMetrics, resourceSpans = [] } = (await json(request)) as Export
    if (resourceMetrics) {
      this.metrics = resourceMetrics.flatMap((one) => one.scopeMetrics).flatMap((scope) => scope.metrics)
    }
    this.spans.push(...resourceSpans.flatMap((one) => one.scopeSpans).flatMap((scope) => scope.spans))
    response.end('{}')
  })

  /** Listens on a free port. */
  static async start(): Promise<Receiver> {
    const receiver = new Receiver()
    await once(receiver.server.listen(0, '127.0.0.1'), 'listening')
    return receiver
  }

  get url(): string {
    return `http://127.0.0.1:${(this.server.address() as AddressInfo).port}`
  }

  close(): void {
    this.server.close()
    this.server.closeAllConnections()
  }
}
