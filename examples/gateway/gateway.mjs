// An HTTP gateway: `node gateway.mjs ENDPOINTS`.
//
// It forwards requests to instances in the registry, by the routes in the store.
// If a GET fails before the response has begun, it is sent to another instance, as often as its upstream allows.

import { once } from 'node:events'
import http from 'node:http'
import { finished } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import { Client } from 'folkmoot'
import { Routes } from './routes.mjs'

// Without a timeout, an instance that hangs would never be excluded.
const RESPONSE_TIMEOUT_MS = 5000
// A request fails if the backend closes its idle connection just then. uvicorn does so after 5 s, so close it first.
const IDLE_TIMEOUT_MS = 1000

const [endpoints = '127.0.0.1:2379'] = process.argv.slice(2)

const client = await Client.connect({ endpoints })
const routes = new Routes(client)
const following = routes.follow(await routes.load())
const agent = new http.Agent({ keepAlive: true, timeout: IDLE_TIMEOUT_MS })

/** Forwards a request, and resolves when the response begins. */
function forward(request, { host, port }) {
  return new Promise((resolve, reject) => {
    const { connection, ...headers } = request.headers
    const { method, url: path } = request
    const upstream = http.request({ agent, host, port, method, path, headers }, resolve)
    upstream.on('error', reject)
    request.pipe(upstream)

    // The time counts from the end of the request, because a slow upload is no fault of the instance.
    let timer
    const expire = () => upstream.destroy(new Error('no response in time'))
    const stopWaiting = finished(request, (error) => {
      if (!error) timer = setTimeout(expire, RESPONSE_TIMEOUT_MS)
    })
    const disarm = () => {
      stopWaiting()
      clearTimeout(timer)
    }
    upstream.on('response', disarm).on('error', disarm)
  })
}

async function serve(request, response) {
  const { route, upstream } = routes.find(request.url)
  if (route === undefined) return response.writeHead(404).end('no such route\n')
  if (upstream === undefined) return response.writeHead(503).end('no such upstream\n')
  if (!route.admits()) return response.writeHead(429).end('too many requests\n')
  for (let attempt = 1; ; attempt++) {
    const pick = upstream.balancer.pick()
    let answer
    try {
      answer = await forward(request, pick.instance)
    } catch (error) {
      pick.fail()
      // Only a GET can be repeated: it has no side effects, and no body that would have to be sent again.
      if (request.method === 'GET' && attempt <= upstream.retries) continue
      return response.writeHead(502).end(`${pick.addr}: ${error.message}\n`)
    }
    const { connection, 'keep-alive': _, ...headers } = answer.headers
    headers['x-served-by'] = pick.instance.id
    headers['x-attempts'] = attempt
    response.writeHead(answer.statusCode, headers)
    await pipeline(answer, response)
    return pick.ok()
  }
}

const server = http.createServer((request, response) => {
  serve(request, response).catch((error) => {
    // There is no instance (NO_INSTANCES), or the response was interrupted.
    if (response.headersSent) response.destroy()
    else response.writeHead(503).end(`${error.message}\n`)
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
agent.destroy()
await client.close()
await following
console.log('stopped')
