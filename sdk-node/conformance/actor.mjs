// The Node client as an actor of the conformance scenarios. It reads one JSON object per line, executes the
// operation and writes the response. testing/conformance/README.md describes the protocol and all operations.
import { once } from 'node:events'
import { createRequire } from 'node:module'
import { createInterface } from 'node:readline'
import { all, Client, Compare, FolkmootError, prefix } from 'folkmoot'
import { settings, show } from './show.mjs'

const { version } = createRequire(import.meta.url)('../package.json')

/** An invalid request. No scenario expects this. */
class Fault extends Error {}

let client
let session
let folder
const open = new Map()

const text = (value) => value ?? ''
const number = (value) => Number(value ?? 0)
const keysOf = (args) =>
  args.prefix === undefined ? text(args.key) : args.prefix === '' ? all() : prefix(args.prefix)
const timeoutOf = (args) => number(args.timeout) * 1000 || undefined
const waiting = (args, signal) => ({ ttl: args.ttl || undefined, timeoutMs: timeoutOf(args), signal })
const retrying = (args) => ({
  retryDelayMs: args.retry_delay && args.retry_delay * 1000,
  maxAttempts: args.max_attempts,
})
const leaseOf = (value) => BigInt(`0x${value}`)

function opened(args, ...kinds) {
  const it = open.get(args.handle)
  if (it === undefined) throw new Fault(`unknown handle=${args.handle}`)
  if (kinds.length > 0 && !kinds.includes(it.kind)) throw new Fault(`handle is not a ${kinds.join(' or ')}`)
  return it
}

function taken(args, ...kinds) {
  const it = opened(args, ...kinds)
  open.delete(args.handle)
  return it
}

function needSession() {
  if (session === undefined) throw new Fault('the actor has no session')
  return session
}

/** Waits for an event, or until the call is cancelled. */
const heard = (from, name, signal) => once(from, name, { signal }).catch(() => signal.throwIfAborted())

/** Returns the states of the session as a stream, the current one first. */
function states() {
  const queue = []
  const named = (state) => (['active', 'suspended', 'closed'].includes(state) ? state : 'lost')
  const push = (state) => {
    if (queue.at(-1) !== named(state)) queue.push(named(state))
  }
  push(needSession().state)
  session.on('state', push)
  return {
    kind: 'stream',
    show: (state) => ({ state }),
    close: () => session.off('state', push),
    read: async ({ signal }) => {
      while (queue.length === 0) await heard(session, 'state', signal)
      return queue.shift()
    },
  }
}

const stream = (it, show) => ({ kind: 'stream', show, read: (o) => it.read(o), close: () => it.close() })

/** Waits until the signal `lost` is aborted, and returns its reason. */
async function reasonOf(lost, signal) {
  if (!lost.aborted) await heard(lost, 'abort', signal)
  return show.error(lost.reason)
}

/** Work done while a lock is held: puts a key, and returns when another actor deletes it. */
const work = (args, signal) => async (guard) => {
  await changed(args.key, await client.put(args.key, ''), signal ?? guard.lostSignal)
  return show.token(guard.fencingToken)
}

/** Returns a check that fails while the key `down_while` exists. */
function healthCheck({ down_while: key }) {
  if (!key) return undefined
  return async () => (await client.get(key)).kvs.length === 0 || { health: 'down', reason: 'stuck' }
}

/** Waits for the first change of a key after a write. */
async function changed(key, { header }, signal) {
  const watch = await client.watch(key, { fromRevision: header.revision + 1n })
  await watch.read({ signal }).finally(() => watch.close())
}

/** The failure of work that a scenario has requested. */
const BOOM = new Error('boom')

const job = (args) => async (tick) => {
  const key = `${text(args.key)}${tick.timeMs}/${tick.attempt}`
  const signal = tick.lostSignal
  const begun = await tick.txn().put(key, text(args.value)).commit({ signal })
  if (args.hold) await changed(key, begun, signal)
  if (args.fail) throw BOOM
}

const own = (args) => async (partition) => {
  const signal = partition.lostSignal
  await partition
    .txn()
    .put(`${text(args.key)}${partition.index}`, text(args.value))
    .commit({ signal })
  if (!signal.aborted) await once(signal, 'abort')
}

const keepWriting = (args) => async (leadership) => {
  for (;;) {
    await leadership.txn().put(args.key, '').commit({ signal: leadership.lostSignal })
    await new Promise((resolve) => setTimeout(resolve, 200))
  }
}

const processMessage = (args) => async (message) => {
  await message.txn().put(`${args.key}${message.value}/${message.attempt}`, '').commit()
  if (`${message.value}` === 'boom') throw BOOM
  if (`${message.value}` === 'bad') await message.reject(message.id)
  if (`${message.value}` === 'hang' && !message.lostSignal.aborted) await once(message.lostSignal, 'abort')
}

const body = (args) => async (tx) => {
  const key = (index) => `${text(args.prefix)}${index}`
  for (let i = 0; i < number(args.count); i++) tx.put(key(i), `${number(await tx.get(key(i))) + 1}`)
  if (args.fail) throw BOOM
  return { value: number(await tx.get(key(0))) }
}

function compare(one) {
  const make = {
    value: Compare.value,
    create_revision: Compare.createRevision,
    mod_revision: Compare.modRevision,
    version: Compare.version,
  }[one.target]
  if (make === undefined) throw new Fault(`unknown comparison target=${one.target}`)
  return make(keysOf(one), one.is, one.target === 'value' ? text(one.to) : number(one.to))
}

function operation(ops, one) {
  if (one.put) return ops.put(text(one.put.key), text(one.put.value))
  if (one.get) return ops.get(keysOf(one.get))
  if (one.delete) return ops.delete(keysOf(one.delete))
  throw new Fault('operation is not put, get or delete')
}

const registry = (args) =>
  client.registry(text(args.namespace), { zone: text(args.zone) }).matching(args.filter ?? {})
const cache = (args) =>
  args.cache ? { cacheDir: folder, cacheMaxAgeMs: (args.cache_max_age ?? 3600) * 1000 } : {}
const election = (args) => needSession().election(text(args.name))
const mutex = (args) =>
  needSession().mutex(text(args.name), {
    owner: text(args.owner),
    lockDelayMs: number(args.lock_delay) * 1000,
  })
const held = (kind, guard) => [{ kind, guard }, show.token(guard.fencingToken)]

// Operations that open a resource. They return the resource and the result.

const opens = {
  'mutex.lock': async (args, signal) => held('lock', await mutex(args).lock({ signal })),
  'client.lock': async (args, signal) => {
    const method = { '': 'lock', semaphore: 'semaphore' }[text(args.mode)] ?? `${args.mode}Lock`
    const limit = args.mode === 'semaphore' ? [number(args.limit)] : []
    return held('lock', await client[method](args.name, ...limit, waiting(args, signal)))
  },
  'view.open': async (args, signal) => [
    { kind: 'view', view: await client.view(text(args.prefix), { signal }) },
    {},
  ],
  'queue.receive': async (args, signal) => {
    const message = await client.receive(args.name, { ...waiting(args, signal), ...retrying(args) })
    return [
      { kind: 'message', message },
      { value: `${message.value}`, attempt: message.attempt },
    ]
  },
  'mutex.try_lock': async (args, signal) => held('lock', await mutex(args).tryLock({ signal })),
  'election.campaign': async (args, signal) =>
    held('lead', await election(args).campaign(text(args.value), { signal })),
  'election.observe': async (args) => [stream(await client.observe(text(args.name)), show.leaderEvent), {}],
  'session.states': async () => [states(), {}],
  'watch.open': async (args) => {
    const watch = await client.watch(keysOf(args), { fromRevision: args.from, prev: args.prev })
    return [stream(watch, show.batch), {}]
  },
  'registry.register': async (args, signal) => {
    const at = text(args.addr).lastIndexOf(':')
    const registration = await registry(args).register(
      {
        service: text(args.service),
        id: text(args.id),
        host: text(args.addr).slice(0, at),
        port: Number(text(args.addr).slice(at + 1)),
        zone: text(args.zone),
        tags: args.tags,
        weight: args.weight ?? 100,
      },
      { ttl: args.ttl ?? 15, onConflict: args.on_conflict || 'fail', signal },
    )
    const events = stream(registration.events(), show.registrationEvent)
    return [{ ...events, kind: 'registration', registration }, { id: registration.id }]
  },
  'registry.subscribe': async (args) => [
    stream(await registry(args).subscribe(text(args.service), cache(args)), show.serviceEvent),
    {},
  ],
  'registry.subscribe_all': async (args) => [
    stream(await registry(args).subscribeAll(), show.serviceEvent),
    {},
  ],
  'registry.balancer': async (args) => {
    const policy = (args.policy || 'round_robin').replace('_', '-')
    const balancer = await registry(args).balancer(text(args.service), { policy, ...cache(args) })
    return [{ kind: 'balancer', balancer }, {}]
  },
  'config.open': async (args, signal) => {
    const reader = await client.config(text(args.namespace)).typed(settings, {
      extends: args.extends ?? [],
      profiles: args.profiles,
      labels: args.attrs,
      initialTimeoutMs: (args.initial_timeout ?? 5) * 1000,
      cacheDir: args.cache ? folder : undefined,
      validate: args.validate
        ? (_old, { limits }) => {
            if (limits.min > limits.max) throw new Error('min is above max')
          }
        : undefined,
      signal,
    })
    const events = stream(reader.watch(), show.configEvent)
    const close = () => {
      events.close()
      reader.close()
    }
    return [{ ...events, kind: 'config', reader, close }, {}]
  },
}

const operations = {
  hello: async (args) => {
    const options = { endpoints: args.endpoints, environment: args.environment ?? '' }
    if (args.password_command) options.auth = { user: args.user, passwordCommand: args.password_command }
    else if (args.user) options.auth = { user: args.user, password: text(args.password) }
    if (args.tls) options.tls = args.tls
    client = args.lazy ? Client.create(options) : await Client.connect(options)
    folder = args.folder
    if (args.ttl !== undefined && args.ttl !== null) {
      session = await client.session({ ttl: args.ttl, allowShortTtl: true })
    }
    return { language: 'node', version }
  },
  bye: async () => {
    for (const it of open.values()) await it.registration?.deregister()
    open.clear()
    await session?.close()
    await client.close()
    return {}
  },
  'kv.put': async (args, signal) => {
    const lease = args.lease === 'session' ? needSession() : args.lease ? leaseOf(args.lease) : undefined
    const { header, prev } = await client.put(text(args.key), text(args.value), {
      lease,
      prev: args.prev,
      signal,
    })
    return { revision: Number(header.revision), prev: show.kv(prev) ?? null }
  },
  'kv.get': async (args, signal) => {
    const { limit, revision, serializable } = args
    const got = await client.get(keysOf(args), { limit, revision, serializable, signal })
    return {
      revision: Number(got.header.revision),
      count: Number(got.count),
      more: got.more,
      kvs: got.kvs.map(show.kv),
    }
  },
  'kv.delete': async (args, signal) => {
    const { deleted, header } = await client.delete(keysOf(args), { signal })
    return { deleted: Number(deleted), revision: Number(header.revision) }
  },
  'kv.txn': async (args, signal) => {
    const txn = client.txn().when(...(args.if ?? []).map(compare))
    for (const one of args.then ?? []) operation(txn, one)
    txn.otherwise((ops) => {
      for (const one of args.else ?? []) operation(ops, one)
    })
    const { succeeded, header, responses } = await txn.commit({ signal })
    return { succeeded, revision: Number(header.revision), responses: responses.map(show.response) }
  },
  'lease.grant': async (args) => {
    const { id, ttl } = await client.leases.grant(args.ttl)
    return { id: id.toString(16), ttl }
  },
  'lease.revoke': async (args) => ({ existed: await client.leases.revoke(leaseOf(args.lease)) }),
  'session.check': async () => needSession().check() ?? {},
  'session.lost': (_args, signal) => reasonOf(needSession().lostSignal, signal),
  'session.close': async () => (await needSession().close()) ?? {},
  'session.lease': async () => ({ id: needSession().lease.toString(16) }),
  'mutex.contenders': async (args, signal) => (await mutex(args).contenders({ signal })).map(show.contender),
  'mutex.run': (args, signal) => mutex(args).withLock(work(args, signal), { signal }),
  'client.with_lock': (args, signal) =>
    client.withLock(args.name, args.nested ? () => client.lock(args.name) : work(args, signal), { signal }),
  'client.lead': (args, signal) =>
    client.lead(args.name, work(args), { value: args.value, healthCheck: healthCheck(args), signal }),
  'mutex.unlock': async (args) => ({ held: await taken(args, 'lock').guard.unlock() }),
  'election.run': (args, signal) => election(args).lead(text(args.value), work(args, signal), { signal }),
  'election.resign': async (args) => ({ held: await taken(args, 'lead').guard.resign() }),
  'election.proclaim': async (args, signal) =>
    (await opened(args, 'lead').guard.proclaim(text(args.value), { signal })) ?? {},
  'election.leader': async (args, signal) => {
    const leader = await client.leader(text(args.name), { signal })
    return leader ? show.leader(leader) : null
  },
  'guard.put': async (args, signal) => {
    const txn = opened(args, 'lock', 'lead').guard.txn().put(text(args.key), text(args.value))
    return { revision: Number((await txn.commit({ signal })).header.revision) }
  },
  'guard.check': async (args) => opened(args, 'lock', 'lead').guard.check() ?? {},
  'guard.lost': (args, signal) => reasonOf(opened(args, 'lock', 'lead').guard.lostSignal, signal),
  'guard.drop': async (args) => {
    const { guard } = taken(args, 'lock', 'lead')
    // Node has no destructors: release it without waiting, as at the end of its scope.
    void guard[Symbol.asyncDispose]()
    return {}
  },
  'client.every': (args, signal) =>
    client.every(args.name, text(args.schedule), job(args), {
      timeZone: args.time_zone || undefined,
      missed: args.missed || undefined,
      repeat: args.repeat,
      retries: args.retries,
      retryDelayMs: args.retry_delay * 1000 || undefined,
      timeLimitMs: args.time_limit * 1000 || undefined,
      ttl: args.ttl || undefined,
      signal,
    }),
  'client.keep_leading': (args, signal) => client.lead(args.name, keepWriting(args), { signal }),
  'queue.consume': (args, signal) =>
    client.consume(args.name, processMessage(args), {
      ...retrying(args),
      timeLimitMs: args.time_limit && args.time_limit * 1000,
      graceMs: args.grace && args.grace * 1000,
      signal,
    }),
  'client.last_run': async (args, signal) => {
    const run = await client.lastRun(args.name, { signal })
    if (!run) return null
    const { attempt, state, skipped } = run
    return { tick: run.tickMs, attempt, state, error: run.error ?? null, skipped }
  },
  'client.shards': (args, signal) =>
    client.shards(args.name, number(args.count), own(args), { ttl: args.ttl || undefined, signal }),
  'client.increment': async (args, signal) => ({
    value: Number(await client.increment(text(args.key), number(args.by), { signal })),
  }),
  'client.stm': (args, signal) =>
    client
      .stm(body(args), { signal })
      .catch((thrown) => (thrown === BOOM ? { raised: true } : Promise.reject(thrown))),
  'view.get': async (args) => show.kv(opened(args, 'view').view.get(text(args.key))) ?? null,
  'view.snapshot': async (args) => {
    const { revision, stale, kvs } = opened(args, 'view').view.snapshot()
    return { revision: Number(revision), stale, kvs: kvs.map(show.kv) }
  },
  'view.wait_for': async (args, signal) =>
    (await opened(args, 'view').view.waitFor(number(args.revision), { signal })) ?? {},
  'view.close': async (args) => taken(args, 'view').view.close() ?? {},
  'barrier.hold': async (args, signal) => ({ changed: await client.holdBarrier(args.name, { signal }) }),
  'barrier.release': async (args, signal) => ({
    changed: await client.releaseBarrier(args.name, { signal }),
  }),
  'barrier.wait': async (args, signal) =>
    (await client.waitBarrier(args.name, { timeoutMs: timeoutOf(args), signal })) ?? {},
  'barrier.double': (args, signal) =>
    client
      .doubleBarrier(args.name, number(args.count), work(args, signal), waiting(args, signal))
      .then(() => ({})),
  'queue.enqueue': (args, signal) => client.enqueue(args.name, text(args.value), { signal }).then(() => ({})),
  'queue.ack': async (args) => (await taken(args, 'message').message.ack()) ?? {},
  'queue.release': (args) =>
    taken(args, 'message')
      .message.release()
      .then(() => ({})),
  'registry.services': async (args, signal) => ({ names: await registry(args).services({ signal }) }),
  'registry.resolve': async (args, signal) =>
    show.instances(await registry(args).resolve(text(args.service), { signal })),
  'registration.health': async (args) =>
    opened(args, 'registration').registration.setHealth(text(args.health).toLowerCase()) ?? {},
  'registration.drain': async (args, signal) =>
    (await opened(args, 'registration').registration.drain((args.grace ?? 5) * 1000, { signal })) ?? {},
  'registration.deregister': async (args) =>
    (await taken(args, 'registration').registration.deregister()) ?? {},
  'balancer.instances': async (args) => show.instances(opened(args, 'balancer').balancer.instances()),
  'balancer.pick': async (args) => {
    const pick = opened(args, 'balancer').balancer.pick(text(args.key))
    const { id } = pick.instance
    if (args.failing === id) pick.fail()
    else pick.ok()
    return { id }
  },
  'config.get': async (args, signal) => {
    const options = { kind: args.kind, profile: args.profile, signal }
    const item = await client.config(text(args.namespace)).get(text(args.path), options)
    return item === undefined ? null : `${item}`
  },
  'config.publish': async (args, signal) => {
    const options = {
      basedOn: args.based_on ?? undefined,
      message: args.message,
      labels: args.attrs,
      kind: args.kind,
      profile: args.profile,
      signal,
    }
    const revision = await client.config(text(args.namespace)).publish(args.items ?? {}, options)
    return { revision: Number(revision) }
  },
  'config.history': async (args) => (await client.config(args.namespace).history()).map(release),
  'config.diff': (args) => client.config(args.namespace).diff(),
  'config.rollback': (args) => client.config(args.namespace).rollback({ to: args.to }).then(release),
  'config.promote': (args) => client.config(args.namespace).promote().then(release),
  'config.abort': (args) => client.config(args.namespace).abort().then(release),
  'config.set_schema': async (args) => {
    await client.config(args.namespace).setSchema(args.value)
    return client.config(args.namespace).schema()
  },
  'config.readers': (args) => client.config(args.namespace).readers(),
  'config.wait': (args) =>
    client.config(args.namespace).waitForReaders(args.revision, args.timeout && args.timeout * 1000, {
      rollbackOnReject: true,
      minReaders: args.min_readers,
    }),
  'client.configs': () => client.configs(),
  'client.locks': async () => (await client.locks()).map(lock),
  'config.current': async (args) => opened(args, 'config').reader.current,
  'stream.next': async (args, signal) => {
    const it = opened(args, 'stream', 'registration', 'config')
    const item = await it.read({ signal })
    return item === undefined ? null : it.show(item)
  },
  'stream.close': async (args) => taken(args, 'stream', 'registration', 'config').close() ?? {},
}

const release = (one) => ({ ...one, revision: Number(one.revision) })
const lock = ({ name, holder, waiters, kind }) => ({
  name,
  kind,
  owner: `${holder.owner}`,
  waiters: waiters.length,
})

const running = new Map()

async function run({ id, op, args = {}, save }) {
  const controller = new AbortController()
  running.set(id, controller)
  const answer = { id }
  try {
    if (opens[op]) {
      const [it, result] = await opens[op](args, controller.signal)
      open.set(save ?? op, it)
      answer.result = result
    } else if (operations[op]) {
      answer.result = await operations[op](args, controller.signal)
    } else {
      throw new Fault(`there is no operation ${op}`)
    }
  } catch (thrown) {
    if (controller.signal.aborted && thrown === controller.signal.reason) answer.cancelled = true
    else if (thrown instanceof FolkmootError) answer.error = show.error(thrown)
    else answer.fault = `${thrown?.stack ?? thrown}`
  }
  running.delete(id)
  process.stdout.write(`${JSON.stringify(answer)}\n`)
}

for await (const line of createInterface({ input: process.stdin })) {
  const asked = JSON.parse(line)
  if (asked.cancel !== undefined) running.get(asked.cancel)?.abort()
  else void run(asked)
}
// The driver has closed the input. Open resources end with the process, as in a crash.
process.exit(0)
