import assert from 'node:assert/strict'
import { once } from 'node:events'
import { Agent, createServer } from 'node:http'
import { type AddressInfo, connect } from 'node:net'
import { after, before, type TestContext, test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import Fastify from 'fastify'
import { Client, Lifecycle, type LifecycleOptions, prefix } from 'folkmoot'
import { fastifyFolkmoot } from 'folkmoot/fastify'
import { z } from 'zod'
import { Store, until } from '../support.js'
import { request } from './http.js'

/** Shorter than Fastify's keep-alive timeout, so a connection that is left open fails its test. */
const LIMIT = { timeout: 60_000 }
const HOUR_MS = 3_600_000
const LOOPBACK = { host: '127.0.0.1', port: 0 }
const ADDRESS = { address: '127.0.0.1', port: 8080 }
const Settings = z.object({ greeting: z.string() })

let store: Store
let client: Client
const warnings: string[] = []

before(async () => {
  store = await Store.start()
  process.env['FOLKMOOT_ENDPOINTS'] = store.endpoint
  const warn = (_fields: object, message: string) => warnings.push(message)
  client = Client.create({ endpoints: store.endpoint, logger: { info() {}, warn, error: warn } })
})
after(() => client.close().finally(() => store.remove()))

function lifecycleOf<T>(service: string, options?: LifecycleOptions<T>): Lifecycle<T> {
  return new Lifecycle(service, { drainMs: 0, ...options })
}

function setVariables(t: TestContext, variables: Record<string, string>): void {
  Object.assign(process.env, variables)
  t.after(() => {
    for (const name of Object.keys(variables)) delete process.env[name]
  })
}

async function instanceOf(service: string) {
  return (await client.registry('default').resolve(service))[0]
}

/** Holds up the code that calls `pass`, until the test opens it. */
class Gate {
  entries = 0
  open = () => {}
  readonly #opened = new Promise<void>((resolve) => {
    this.open = resolve
  })

  pass(): Promise<void> {
    this.entries += 1
    return this.#opened
  }
}

test(
  'app.close() resigns, drains, finishes the tick and the requests, and then deregisters',
  LIMIT,
  async () => {
    const lifecycle = lifecycleOf('order', { graceMs: HOUR_MS })
    const tick = new Gate()
    const handler = new Gate()
    lifecycle.lead('order/leader', ({ lostSignal }) => once(lostSignal, 'abort'))
    lifecycle.every('order/job', '1s', () => tick.pass())

    const hooks: string[] = []
    const app = Fastify()
    await app.register(fastifyFolkmoot, { lifecycle })
    app.addHook('preClose', async () => void hooks.push('preClose'))
    app.addHook('onClose', async () => void hooks.push(`onClose closed=${lifecycle.client.closed}`))
    app.get('/', async () => 'ok')
    app.get('/slow', async () => {
      await handler.pass()
      return `${await lifecycle.client.increment('order/count')}`
    })
    const url = await app.listen(LOOPBACK)

    const agent = new Agent({ keepAlive: true })
    const slow = request(`${url}/slow`, agent)
    assert.equal((await request(url, agent)).connection, 'keep-alive')
    await until(
      'all work to run',
      () => tick.entries > 0 && handler.entries > 0 && client.leader('order/leader'),
    )

    // The running tick keeps the service in its drain.
    const closed = app.close()
    await until('the resignation', async () => !(await client.leader('order/leader')))
    await until('the drain', async () => (await instanceOf('order'))?.health === 'draining')
    assert.deepEqual(await request(url, agent), { status: 200, connection: 'close', body: 'ok' })
    assert.equal(hooks.length, 0)

    // The running request keeps it registered.
    tick.open()
    await until('Fastify to start closing', () => hooks.length > 0)
    await assert.rejects(request(url), { code: 'ECONNREFUSED' })
    assert.equal((await client.lastRun('order/job'))?.state, 'succeeded')
    assert.equal((await instanceOf('order'))?.health, 'draining')

    handler.open()
    assert.equal((await slow).body, '1')
    await closed
    assert.deepEqual(hooks, ['preClose', 'onClose closed=false'])
    assert.equal(await instanceOf('order'), undefined)
    assert.equal(tick.entries, 1)
    assert.ok(lifecycle.client.closed)
  },
)

test(
  'an application that never listens has its typed configuration, and is not registered',
  LIMIT,
  async () => {
    await client.config('shared').set('greeting', 'hello')
    const lifecycle = lifecycleOf('injected', { config: Settings, configNamespace: 'shared' })
    assert.throws(() => lifecycle.config, /await lifecycle.load\(\) first/)

    const app = Fastify().register(fastifyFolkmoot, { lifecycle })
    app.get('/', async () => app.getDecorator<typeof lifecycle>('folkmoot').config.greeting)

    assert.equal((await app.inject('/')).body, 'hello')
    // @ts-expect-error The schema has no such field.
    assert.equal(lifecycle.config.other, undefined)
    assert.equal(await instanceOf('injected'), undefined)
    await app.close()
    assert.ok(lifecycle.client.closed)
  },
)

test('Fastify does not listen without a valid configuration', LIMIT, async () => {
  const app = Fastify().register(fastifyFolkmoot, {
    lifecycle: lifecycleOf('unconfigured', { config: Settings }),
  })

  await assert.rejects(app.listen(LOOPBACK), /greeting/)

  assert.equal(app.server.listening, false)
})

test('each tick runs exactly once when replicas stop just as it is due', LIMIT, async () => {
  const ticks: number[] = []
  const startReplica = async () => {
    const lifecycle = lifecycleOf('rolling')
    lifecycle.every('rolling/job', '1s', (tick) => ticks.push(tick.timeMs), { missed: 'all' })
    await lifecycle.start(ADDRESS)
    const count = ticks.length
    await until('a tick', () => ticks.length > count)
    return lifecycle
  }

  // The offsets aim at the transaction that claims the tick.
  for (const offsetMs of [0, 1, 2, 3, 5, 8]) {
    await using _replica = await startReplica()
    await sleep(1000 - (Date.now() % 1000) + offsetMs)
  }

  const [first = 0] = ticks
  assert.deepEqual(
    ticks,
    ticks.map((_, index) => first + index * 1000),
  )
})

test('stuck work, requests and upgraded connections cannot hold up the shutdown', LIMIT, async () => {
  const lifecycle = lifecycleOf('stuck', { graceMs: 0 })
  const never = new Gate()
  lifecycle.lead('stuck/leader', () => never.pass())
  lifecycle.every('stuck/job', '1s', () => never.pass())
  const server = createServer(() => never.pass()).on('upgrade', () => never.pass())
  const stop = new AbortController()
  const served = lifecycle.serve(server.listen(LOOPBACK), { signal: stop.signal })

  const { addr, host, port } = await until('the registration', () => instanceOf('stuck'))
  const reset = assert.rejects(request(`http://${addr}`), { code: 'ECONNRESET' })
  connect(port, host).write('GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n')
  await until('everything to be stuck', () => never.entries === 4)
  stop.abort()

  await Promise.all([served, reset])
  assert.equal(await instanceOf('stuck'), undefined)
  assert.match(warnings.join(), /make it watch lostSignal.*connections are still open/)
})

test('a leader campaigns again after its work throws or returns', LIMIT, async () => {
  await using lifecycle = lifecycleOf('again')
  let terms = 0
  lifecycle.lead('again/leader', () => {
    terms += 1
    if (terms === 1) throw new Error('broken')
  })

  await lifecycle.start(ADDRESS)

  await until('the third term', () => terms >= 3)
  assert.throws(() => lifecycle.lead('late', () => {}), /already started/)
})

test('a candidate that closes leaves no key behind', LIMIT, async () => {
  await using session = await client.session()
  await using _leadership = await session.election('waiting').campaign('first')
  const candidates = async () => (await client.get(prefix('waiting/'))).kvs.length
  const lifecycle = lifecycleOf('waiting')
  lifecycle.lead('waiting', () => {})
  await lifecycle.start(ADDRESS)
  await until('the second candidate', async () => (await candidates()) === 2)

  await lifecycle.close()

  assert.equal(await candidates(), 1)
})

test('a bad schedule or a taken port fails the startup', LIMIT, async () => {
  const listeners = process.listenerCount('SIGTERM')
  const server = createServer().listen(LOOPBACK)
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo
  const lifecycle = lifecycleOf('invalid')
  lifecycle.every('invalid/job', 'sometimes', () => {})

  const second = createServer().listen({ ...LOOPBACK, port })
  await assert.rejects(lifecycleOf('invalid').serve(second), { code: 'EADDRINUSE' })
  await assert.rejects(lifecycle.serve(server), { code: 'INVALID_ARGUMENT' })

  assert.equal(server.listening, false)
  assert.equal(process.listenerCount('SIGTERM'), listeners)
})

test(
  'closing the server ends the lifecycle, and leaves a client that was passed in open',
  LIMIT,
  async () => {
    const server = createServer().listen(LOOPBACK)
    const served = lifecycleOf('closed', { client, drainMs: HOUR_MS }).serve(server)
    await until('the registration', () => instanceOf('closed'))

    server.close()

    await served
    assert.equal(await instanceOf('closed'), undefined)
  },
)

test('a wildcard address is never registered, and options override the address', LIMIT, async (t) => {
  const server = createServer().listen(LOOPBACK)
  t.after(() => server.close())
  await once(server, 'listening')
  const { port } = server.address() as AddressInfo

  for (const address of ['0.0.0.0', '::']) {
    // Such a client has no endpoints until it has looked up the name.
    await using resolving = Client.create(`dns:///${store.endpoint}`)
    await using lifecycle = lifecycleOf('wildcard', { client: resolving })
    await lifecycle.start({ address, port })
    assert.equal((await instanceOf('wildcard'))?.addr, `127.0.0.1:${port}`)
  }

  await using lifecycle = lifecycleOf('mapped', { host: 'outside', port: 443, tags: ['canary'], ttl: 30 })
  await lifecycle.start(ADDRESS)
  const instance = await instanceOf('mapped')
  assert.deepEqual([instance?.addr, instance?.tags, instance?.ttl], ['outside:443', ['canary'], 30])
})

test('variables take precedence over options, and a bad one is named', LIMIT, async (t) => {
  setVariables(t, {
    FOLKMOOT_ADVERTISE_HOST: 'published',
    FOLKMOOT_ADVERTISE_PORT: '8443',
    FOLKMOOT_DRAIN_SECONDS: '0',
  })
  await using lifecycle = lifecycleOf('deployed', { host: 'outside', port: 443, drainMs: HOUR_MS })

  await lifecycle.start(ADDRESS)
  assert.equal((await instanceOf('deployed'))?.addr, 'published:8443')
  await lifecycle.drain()

  setVariables(t, { FOLKMOOT_DRAIN_SECONDS: '5s' })
  assert.throws(() => lifecycleOf('deployed'), /FOLKMOOT_DRAIN_SECONDS/)
})

test('a passive service follows its configuration, and does nothing else', LIMIT, async (t) => {
  await using owner = lifecycleOf('owner')
  owner.lead('owner/leader', ({ lostSignal }) => once(lostSignal, 'abort'))
  await owner.start(ADDRESS)
  await client.config('laptop').set('greeting', 'hello')
  await client.enqueue('laptop/mail', 'letter')
  setVariables(t, { FOLKMOOT_PASSIVE: '1' })
  await using lifecycle = lifecycleOf('laptop', { config: Settings, drainMs: HOUR_MS })
  const work = new Gate()
  for (const name of ['owner/leader', 'laptop/leader']) lifecycle.lead(name, () => work.pass())
  lifecycle.consume('laptop/mail', () => work.pass())

  await lifecycle.start(ADDRESS)
  await client.config('laptop').set('greeting', 'hi')
  await until('the new greeting', () => lifecycle.config.greeting === 'hi')

  assert.equal(await instanceOf('laptop'), undefined)
  assert.equal(await client.leader('laptop/leader'), undefined)
  assert.equal(work.entries, 0)
  await lifecycle.drain()
})

test('the transaction of a tick that a test runs goes to the store', LIMIT, async () => {
  await using lifecycle = lifecycleOf('tested')
  lifecycle.every('tested/job', '1h', (tick) => tick.txn().put('tested/cursor', `${tick.timeMs}`).commit())

  await lifecycle.runTick('tested/job', { timeMs: 42 })

  assert.equal(`${(await client.get('tested/cursor')).kv?.value}`, '42')
})

test('under PM2, the drain fits into kill_timeout, and the start says so', LIMIT, async (t) => {
  setVariables(t, { pm_id: '0', kill_timeout: '100' })
  await using lifecycle = lifecycleOf('hurried', { drainMs: HOUR_MS })

  await lifecycle.start(ADDRESS)
  assert.match(warnings.join(), /PM2 may kill.*set kill_timeout to 3625000/)

  await lifecycle.drain()
  await until('the drain', async () => (await instanceOf('hurried'))?.health === 'draining')
})

test('during an outage, a service can stop, or start and register later', LIMIT, async () => {
  const running = lifecycleOf('running')
  await running.start(ADDRESS)
  await store.down()
  await using patient = lifecycleOf('patient')
  const cancelled = lifecycleOf('cancelled')

  const started = Promise.all([patient.start(ADDRESS), cancelled.start(ADDRESS)])
  await running.drain()
  await running.close()
  await cancelled.close()
  await store.up()
  await started

  assert.equal((await until('the registration', () => instanceOf('patient'))).health, 'up')
  assert.equal(await instanceOf('cancelled'), undefined)
})

test('J-15: another service or namespace is refused, unless it has its own environment', LIMIT, async () => {
  const reporting = (service: string, options?: LifecycleOptions<unknown>) => {
    const lifecycle = lifecycleOf(service, options)
    lifecycle.every('shared/report', '1h', () => {})
    return lifecycle
  }
  const config = z.object({})
  await using billing = reporting('billing', { config })
  await billing.start(ADDRESS)

  await using shop = reporting('shop')
  await assert.rejects(shop.start(ADDRESS), {
    code: 'FAILED_PRECONDITION',
    message: /other_service="billing"/,
  })
  await using staging = lifecycleOf('billing', { namespace: 'staging', config })
  await assert.rejects(staging.load(), /same configuration.*other_namespace="default"/)
  await using late = lifecycleOf('late')
  await late.load()
  late.lead('shared/report', () => {})
  await assert.rejects(late.start(ADDRESS), /other_service="billing"/)

  await using replica = reporting('billing', { config })
  await replica.load()
  await using sharing = lifecycleOf('billing', { namespace: 'eu', config, configNamespace: 'billing' })
  await sharing.load()
  await using separate = reporting('shop', { environment: 'staging' })
  await separate.start(ADDRESS)
  assert.deepEqual([client.environment, separate.client.environment], [undefined, 'staging'])
  assert.equal((await client.inEnvironment('staging').registry().resolve('shop')).length, 1)
  assert.equal(await instanceOf('shop'), undefined)
  assert.throws(() => client.inEnvironment('Prod'), /lowercase/)
})
