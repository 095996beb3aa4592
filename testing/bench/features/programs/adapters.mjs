// Prints the seconds for calls by name, and for direct calls: `node adapters.mjs ENDPOINT CALLS ORIGIN...`.

import assert from 'node:assert/strict'
import { load, sdk } from './packages.mjs'

const { Client } = sdk()
const { serviceFetch } = load('folkmoot/fetch')

const [endpoint, calls, ...origins] = process.argv.slice(2)
const client = await Client.connect(endpoint)
const byName = serviceFetch('inventory', { registry: client.registry() })

/**
 * @param {typeof fetch} send
 * @param {string} url
 */
async function seconds(send, url) {
  const began = performance.now()
  assert.equal(await (await send(url)).text(), '[]')
  return (performance.now() - began) / 1000
}

/** @param {number[]} samples */
function total(samples) {
  return samples.toSorted((a, b) => a - b)[samples.length >> 1] * samples.length
}

const ours = []
const peer = []
for (let number = 0; number < Number(calls); number++) {
  ours.push(await seconds(byName, `http://inventory/items/${number}`))
  peer.push(await seconds(fetch, `${origins[number % origins.length]}/items/${number}`))
}
console.log(total(ours), total(peer))
await client.close()
