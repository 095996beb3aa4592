// Metrics, through OpenTelemetry's SDK and its exporter for OTLP. The tests for Python cover the other recipes.
import assert from 'node:assert/strict'
import { after, before, test } from 'node:test'
import { OTLPMetricExporter } from '@opentelemetry/exporter-metrics-otlp-http'
import { MeterProvider, PeriodicExportingMetricReader } from '@opentelemetry/sdk-metrics'
import { instrument } from 'folkmoot/otel'
import { Receiver } from './otlp.js'
import { Store, until } from './support.js'

let store: Store
let receiver: Receiver
let meterProvider: MeterProvider

before(async () => {
  store = await Store.start()
  receiver = await Receiver.start()
  const exporter = new OTLPMetricExporter({ url: `${receiver.url}/v1/metrics` })
  meterProvider = new MeterProvider({ readers: [new PeriodicExportingMetricReader({ exporter })] })
  instrument({ meterProvider })
})
after(async () => {
  await meterProvider.shutdown()
  receiver.close()
  await store.remove()
})

/** Exports, and returns the received value of the series that has these values of attributes. */
async function exported(name: string, ...wanted: string[]): Promise<number | undefined> {
  await meterProvider.forceFlush()
  const metric = receiver.metrics.find((metric) => metric.name === `folkmoot.${name}`)
  const points = (metric?.sum ?? metric?.gauge)?.dataPoints ?? []
  const isWanted = (value?: string) => value !== undefined && wanted.includes(value)
  return points.find(({ attributes }) => attributes.every(({ value }) => isWanted(value.stringValue)))
    ?.asDouble
}

function reaches(value: number, name: string, ...wanted: string[]): Promise<boolean> {
  return until(`${name} = ${value}`, async () => (await exported(name, ...wanted)) === value)
}

test('waits for a lock reach the receiver, and gauges return to zero', async () => {
  await using client = store.client()
  const held = await client.lock('metered')
  const next = client.lock('metered')
  await reaches(1, 'lock.waiting', 'metered')
  await reaches(2, 'session.open', 'active')

  await held.unlock()
  await (await next).unlock()
  await reaches(0, 'lock.waiting', 'metered')
  await reaches(0, 'session.open', 'active')
  assert.equal(await exported('lock.waits', 'metered', 'acquired'), 2)

  const time = receiver.metrics.find((metric) => metric.name === 'folkmoot.lock.wait.time')
  assert.equal(time?.unit, 's')
  assert.equal(time.sum?.isMonotonic, true)
})
