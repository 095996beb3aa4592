// A service whose configuration is updated from the store, in Node: `node service.mjs ENDPOINTS CACHE`.
//
// The configuration is typed and validated. If it is invalid, the service keeps the last valid one. If the
// store is unreachable, the service starts with the last valid one from the directory CACHE.

import { Client } from 'folkmoot'

/** Converts and validates the items. A zod schema works as well. */
function settings({ greeting, timeout_ms = 500 }) {
  if (typeof greeting !== 'string') throw new TypeError(`greeting must be a string, not ${greeting}`)
  if (!Number.isInteger(timeout_ms)) throw new TypeError(`timeout_ms must be a number, not ${timeout_ms}`)
  return { greeting, timeout_ms }
}

/** Rejects values that have the right type, but are out of range. */
function validate(_, { timeout_ms }) {
  if (timeout_ms < 1 || timeout_ms > 60_000) {
    throw new RangeError(`timeout_ms must be from 1 to 60000, not ${timeout_ms}`)
  }
}

const [endpoints = '127.0.0.1:2379', cacheDir] = process.argv.slice(2)
// `Client.connect` would wait for the store.
const client = Client.create({ endpoints })
const config = await client
  .config('example-shop')
  .typed(settings, { validate, cacheDir, initialTimeoutMs: 2000, id: 'node' })
for await (const event of config.watch()) {
  if (event.type === 'changed') {
    console.log(`using ${JSON.stringify(event.value)} from ${event.source}`)
  } else if (event.type === 'stale') {
    console.log('store unreachable, configuration may be stale')
  } else if (event.type === 'fresh') {
    console.log('store reachable again')
  } else {
    console.log(`rejected: ${event.error.message}`)
    console.log(`keeping ${JSON.stringify(config.current)}`)
  }
}
