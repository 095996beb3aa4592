import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer, type RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import { text } from 'node:stream/consumers'
import { type TestContext, test } from 'node:test'
import { serviceFetch } from 'folkmoot/fetch'
import { Store, until } from './support.js'

const GLOBALS = [1, 2].map((version) => Symbol.for(`undici.globalDispatcher.${version}`))

class EnvHttpProxyAgent {
  dispatch(): never {
    assert.fail('a request for a service has gone to the proxy')
  }
}

for (const [dispatcher, message] of [
  [undefined, /does not support this fetch.*global dispatcher is missing/],
  [new EnvHttpProxyAgent(), /does not support this fetch.*proxy cannot be bypassed/],
] as const) {
  test(`a change in undici gives a clear error: ${message.source}`, async (t) => {
    // Node loads undici, which sets the globals, at the first use.
    await fetch('data:,')
    for (const key of GLOBALS) {
      const before = Reflect.get(globalThis, key)
      t.after(() => Reflect.set(globalThis, key, before))
      Reflect.set(globalThis, key, dispatcher)
    }

    await assert.rejects(serviceFetch('inventory')('http://inventory/'), { name: 'TypeError', message })
  })
}

/** Returns a `fetch` for the service `inventory`, which has one instance. */
async function serve(t: TestContext, listener: RequestListener): Promise<typeof fetch> {
  const store = await Store.start()
  const client = store.client()
  const server = createServer(listener).listen(0, '127.0.0.1')
  t.after(async () => {
    server.close().closeAllConnections()
    await client.close()
    await store.remove()
  })
  await once(server, 'listening')

  const { port } = server.address() as AddressInfo
  await client.registry().register({ service: 'inventory', host: '127.0.0.1', port })
  return serviceFetch('inventory', { registry: client.registry() })
}

test('inherited options count, such as those of a Request', async (t) => {
  const call = await serve(t, async (request, response) => {
    response.end(`${request.method} ${request.headers['x-user']} ${await text(request)}`)
  })
  const options = { method: 'POST', headers: { 'x-user': 'ada' }, body: 'text' }

  for (const init of [options, Object.create(options), new Request('http://gateway/', options)]) {
    const response = await call('http://inventory/', init)
    assert.equal(await response.text(), 'POST ada text')
  }
  await assert.rejects(call('http://inventory/', 'POST' as never), /init must be an object/)
})

test('a Request keeps its referrer, and a null signal detaches its own', async (t) => {
  const call = await serve(t, (request, response) => response.end(`${request.headers.referer}`))
  const referrer = 'http://shop.example/cart'
  const request = (signal: AbortSignal | null) =>
    new Request('http://inventory/', { referrer, referrerPolicy: 'unsafe-url', signal })

  assert.equal(await (await call(request(null))).text(), referrer)
  assert.equal(await (await call(request(AbortSignal.abort()), { signal: null })).text(), 'undefined')
  await assert.rejects(call(request(AbortSignal.abort())), { name: 'AbortError' })
})

test('an upload is cancelled once an instance has refused it', async (t) => {
  const call = await serve(t, (_request, response) => response.writeHead(413).end())
  let isCancelled = false
  let upload!: ReadableStreamDefaultController<Uint8Array>
  const body = new ReadableStream<Uint8Array>({
    start(controller) {
      upload = controller
      upload.enqueue(new Uint8Array(1))
    },
    cancel() {
      isCancelled = true
    },
  })

  // Without these two options, `fetch` may keep a copy of the stream for a redirect.
  const init = { method: 'POST', body, duplex: 'half', redirect: 'error', window: null } as const
  assert.equal((await call('http://inventory/', init)).status, 413)

  // undici notices the closed connection at the next chunk.
  await until('the cancellation', () => {
    if (!isCancelled) upload.enqueue(new Uint8Array(1))
    return isCancelled
  })
})
