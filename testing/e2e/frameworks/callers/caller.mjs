// Calls services with fetch or axios. `calls.py` describes the lines that it reads and writes.

import dns from 'node:dns'
import { createRequire } from 'node:module'
import { createInterface } from 'node:readline'

const fromSdk = createRequire(new URL('../../../../sdk-node/package.json', import.meta.url))
const axios = fromSdk('axios')
const { serviceFetch } = fromSdk('folkmoot/fetch')

// Requests for other hosts must stay on this machine.
/** @type {(host: string, options: object, done: () => void) => void} */
const lookup = (host, _options, done) => process.nextTick(done, new Error(`no such host ${host}`))
Object.assign(dns, { lookup })

/**
 * @typedef {object} Call
 * @property {string} service
 * @property {string} method
 * @property {string} url
 * @property {Record<string, string>} headers
 * @property {string} body
 * @property {string[]} chunks
 * @property {boolean} break_upload
 * @property {boolean} first_chunk
 * @property {number} timeout
 * @property {number} cancel
 */

const fetches = new Map()

/** @param {string} service */
function fetchFor(service) {
  if (!fetches.has(service)) fetches.set(service, serviceFetch(service))
  return fetches.get(service)
}

/** @param {Call} call */
function body(call) {
  if (call.chunks.length === 0) return call.body || undefined
  const chunks = [...call.chunks]
  return new ReadableStream({
    pull(controller) {
      if (chunks.length > 0) controller.enqueue(Buffer.from(chunks.shift() ?? ''))
      else if (call.break_upload) controller.error(new Error('upload broke'))
      else controller.close()
    },
  })
}

/** @param {Call} call */
function cancellation(call) {
  if (!call.cancel) return undefined
  const controller = new AbortController()
  setTimeout(() => controller.abort(), call.cancel * 1000)
  return controller.signal
}

/** @param {ReadableStream} stream */
async function firstChunk(stream) {
  const reader = stream.getReader()
  const { value } = await reader.read()
  // With axios on Node 26, the promise stays pending while the server is silent.
  reader.cancel().catch(() => {})
  return `${Buffer.from(value)}`
}

/** @param {Call} call */
async function withFetch(call) {
  const { method, headers } = call
  const signal = cancellation(call) ?? AbortSignal.timeout(call.timeout * 1000)
  const init = { method, headers, signal, body: body(call), duplex: 'half' }
  const response = await fetchFor(call.service)(call.url, init)
  const text = call.first_chunk ? await firstChunk(response.body) : await response.text()
  return { status: response.status, body: text, url: response.url }
}

/** @param {Call} call */
async function withAxios(call) {
  const { method, url, headers } = call
  const response = await axios.request({
    adapter: 'fetch',
    env: { fetch: fetchFor(call.service) },
    method,
    url,
    headers,
    data: body(call),
    timeout: call.timeout * 1000,
    signal: cancellation(call),
    responseType: call.first_chunk ? 'stream' : 'text',
    validateStatus: null,
  })
  return { status: response.status, body: call.first_chunk ? await firstChunk(response.data) : response.data }
}

const isAxios = process.argv[2] === 'axios'
const send = isAxios ? withAxios : withFetch
const OwnError = isAxios ? axios.AxiosError : TypeError

for await (const line of createInterface({ input: process.stdin })) {
  const result = await send(JSON.parse(line)).catch((error) => ({
    error: `${error} (${error.cause})`,
    is_own_error: error instanceof OwnError,
  }))
  console.log(JSON.stringify(result))
}
