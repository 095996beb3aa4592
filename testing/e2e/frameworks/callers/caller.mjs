// Calls services with fetch or axios. `calls.py` describes the lines that it reads and writes.

import dns from 'node:dns'
import { createRequire } from 'node:module'
import { createInterface } from 'node:readline'

const require = createRequire(new URL('../../../../sdk-node/package.json', import.meta.url))
const axios = require('axios')
const { serviceFetch } = require('folkmoot/fetch')

// Requests for other hosts must stay on this machine.
dns.lookup = (host, _options, done) => process.nextTick(done, new Error(`no such host ${host}`))

const fetches = new Map()

function fetchFor(service) {
  if (!fetches.has(service)) fetches.set(service, serviceFetch(service))
  return fetches.get(service)
}

function body(call) {
  if (call.chunks.length === 0) return call.body || undefined
  const chunks = [...call.chunks]
  return new ReadableStream({
    pull(controller) {
      if (chunks.length > 0) controller.enqueue(Buffer.from(chunks.shift()))
      else if (call.break_upload) controller.error(new Error('upload broke'))
      else controller.close()
    },
  })
}

function cancellation(call) {
  if (!call.cancel) return undefined
  const controller = new AbortController()
  setTimeout(() => controller.abort(), call.cancel * 1000)
  return controller.signal
}

async function read(call, stream) {
  let text = ''
  for await (const chunk of stream ?? []) {
    text += Buffer.from(chunk)
    if (call.first_chunk) break
  }
  return text
}

async function withFetch(call) {
  const { method, headers } = call
  const signal = cancellation(call) ?? AbortSignal.timeout(call.timeout * 1000)
  const init = { method, headers, signal, body: body(call), duplex: 'half' }
  const response = await fetchFor(call.service)(call.url, init)
  return { status: response.status, body: await read(call, response.body), url: response.url }
}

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
  return { status: response.status, body: call.first_chunk ? await read(call, response.data) : response.data }
}

const [send, OwnError] = { fetch: [withFetch, TypeError], axios: [withAxios, axios.AxiosError] }[
  process.argv[2]
]

for await (const line of createInterface({ input: process.stdin })) {
  const result = await send(JSON.parse(line)).catch((error) => ({
    error: `${error} (${error.cause})`,
    is_own_error: error instanceof OwnError,
  }))
  console.log(JSON.stringify(result))
}
