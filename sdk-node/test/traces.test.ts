// Traces, through OpenTelemetry's SDK and a real member.
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http2'
import type { AddressInfo } from 'node:net'
import { buffer } from 'node:stream/consumers'
import { after, before, test } from 'node:test'
import { SpanStatusCode } from '@opentelemetry/api'
import { OTLPTraceExporter } from '@opentelemetry/exporter-trace-otlp-http'
import { NodeTracerProvider, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node'
import { DeadlineExceededError } from 'folkmoot'
import { instrument } from 'folkmoot/otel'
import { Receiver, type Span } from './otlp.js'
import { FOLKMOOT, Store, until } from './support.js'

/** An empty gRPC message: the flag for compression, and the length. */
const EMPTY_MESSAGE = Buffer.alloc(5)

let store: Store
let receiver: Receiver
let provider: NodeTracerProvider
/** The exports of the member, which uses gRPC and protobuf, in hexadecimal. */
let exported = ''

const collector = createServer(async (request, response) => {
  const body = await buffer(request)
  exported += body.toString('hex')
  response.setHeader('content-type', 'application/grpc')
  response.addTrailers({ 'grpc-status': '0' })
  response.end(EMPTY_MESSAGE)
})

before(async () => {
  await once(collector.listen(0, '127.0.0.1'), 'listening')
  const address = `--distributed-tracing-address=127.0.0.1:${(collector.address() as AddressInfo).port}`
  process.env['OTEL_BSP_SCHEDULE_DELAY'] = '50'
  store = await Store.start(FOLKMOOT, ['--enable-distributed-tracing', address])

  receiver = await Receiver.start()
  const exporter = new OTLPTraceExporter({ url: `${receiver.url}/v1/traces` })
  provider = new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] })
  provider.register()
  instrument()
})
after(async () => {
  await provider.shutdown()
  receiver.close()
  await store.remove()
  collector.close()
})

function inSpan<T>(name: string, work: () => Promise<T>): Promise<T> {
  return provider.getTracer('test').startActiveSpan(name, (span) => work().finally(() => span.end()))
}

/** Waits for the first span of this process with this name and parent. */
function span(name: string, parent?: Span): Promise<Span> {
  const isWanted = (span: Span) => span.name === name && span.parentSpanId === parent?.spanId
  return until(`the span ${name}`, () => receiver.spans.find(isWanted))
}

/** Waits for a span of the member. The pattern has the fields trace id, span id, parent and name of protobuf. */
function served(method: string, parent: Span): Promise<boolean> {
  const name = Buffer.from(`etcdserverpb.${method}`).toString('hex')
  const pattern = new RegExp(`0a10${parent.traceId}1208.{16}2208${parent.spanId}2a..${name}`)
  return until(`${method} below ${parent.name}`, () => pattern.test(exported))
}

test('concurrent puts each join their own trace', async () => {
  await using client = store.client()
  const names = Array.from({ length: 10 }, (_, number) => `request ${number}`)
  await Promise.all(names.map((name) => inSpan(name, () => client.put(name, ''))))
  for (const name of names) await served('KV/Put', await span(name))
})

test('a wait for a lock is a span that records a timeout', async () => {
  await using client = store.client()
  await using session = await client.session()
  const guard = await inSpan('holder', () => session.mutex('stock').lock())
  const waiting = inSpan('waiter', () => client.lock('stock', { timeoutMs: 100 }))
  await assert.rejects(waiting, DeadlineExceededError)
  await inSpan('release', () => guard.unlock())

  const acquired = await span('folkmoot.lock.wait', await span('holder'))
  assert.equal(acquired.status.code, SpanStatusCode.UNSET)
  await served('KV/Txn', acquired)
  await served('KV/Txn', await span('release'))

  const abandoned = await span('folkmoot.lock.wait', await span('waiter'))
  assert.equal(abandoned.status.code, SpanStatusCode.ERROR)
  await served('Lease/LeaseGrant', abandoned)
})

test('a tick begins a trace and records its failure', async () => {
  await using client = store.client()
  const stop = new AbortController()
  const work = async () => {
    await client.put('report', '')
    throw new Error('out of paper')
  }
  const job = inSpan('start', () => client.every('report', '1s', work, { signal: stop.signal }))
  const tick = await span('folkmoot.tick')
  stop.abort()
  await assert.rejects(job)

  assert.deepEqual(tick.status, { code: SpanStatusCode.ERROR, message: 'out of paper' })
  await served('KV/Put', tick)
  // The job has joined its group before that put, outside of the trace in which it was started.
  const start = await span('start')
  const grant = Buffer.from('etcdserverpb.Lease/LeaseGrant').toString('hex')
  assert.doesNotMatch(exported, new RegExp(`2208${start.spanId}2a..${grant}`))
})
