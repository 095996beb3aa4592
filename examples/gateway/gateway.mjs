// An HTTP gateway: `node gateway.mjs ENDPOINTS`.
//
// It forwards requests to instances in the registry, by the routes in the store.
// If that is safe, a request without a response goes to another instance, as often as its upstream allows.

import { once } from 'node:events'
import http from 'node:http'
import { pipeline } from 'node:stream/promises'
import { Client } from 'folkmoot'
import { servedBy } from 'folkmoot/fetch'
import { Routes } from './routes.mjs'

// Without a timeout, an instance that hangs would never be excluded.
const TIMEOUT_MS = 30_000
// These headers describe one connection, and fetch sets its own.
const HOP_BY_HOP = ['connection', 'expect', 'host', 'keep-alive', 'transfer-encoding', 'upgrade']

const [endpoints = '127.0.0.1:2379'] = process.argv.slice(2)

const client = await Client.connect({ endpoints })
const routes = new Routes(client)
const following = routes.follow(await routes.load())

function endToEnd(headers) {
  return [...headers].filter(([name]) => !HOP_BY_HOP.includes(name))
}

async function serve(request, response) {
  const { route, upstream } = routes.find(request.url)
  if (route === undefined) return response.writeHead(404).end('no such route\n')
  if (upstream === undefined) return response.writeHead(503).end('no such upstream\n')
  if (!route.admits()) return response.writeHead(429).end('too many requests\n')

  // fetch resolves `..`, which would let a path leave its route.
  const url = new URL(upstream.origin + request.url)
  if (url.origin !== upstream.origin || routes.find(url.pathname + url.search).route !== route) {
    return response.writeHead(400).end('path leaves its route\n')
  }

  const hasBody = request.headers['content-length'] > 0 || 'transfer-encoding' in request.headers
  const answer = await upstream.fetch(url, {
    method: request.method,
    // fetch would decompress the response, and leave its headers as they were.
    headers: endToEnd(Object.entries({ ...request.headers, 'accept-encoding': 'identity' })),
    body: hasBody ? request : undefined,
    duplex: 'half',
    redirect: 'manual',
    signal: AbortSignal.timeout(TIMEOUT_MS),
  })
  if (answer.headers.has('content-encoding')) throw new Error('upstream ignores accept-encoding')
  const { id, attempts } = servedBy(answer)
  const headers = [...endToEnd(answer.headers), ['x-served-by', id], ['x-attempts', attempts]]
  response.writeHead(answer.status, headers.flat())
  await pipeline(answer.body ?? [], response)
}

const server = http.createServer((request, response) => {
  serve(request, response).catch((error) => {
    if (response.headersSent) response.destroy()
    else response.writeHead(502).end(`${error.message}\n`)
  })
})
server.listen(0, '127.0.0.1')
await once(server, 'listening')
console.log(`listening on http://127.0.0.1:${server.address().port}`)

// The gateway drains as well: it accepts no new connections, and exits after the requests in flight.
await once(process, 'SIGTERM')
server.close()
server.closeIdleConnections()
await once(server, 'close')
await client.close()
await following
console.log('stopped')
