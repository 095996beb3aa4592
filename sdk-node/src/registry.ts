/** The service registry: instances of services, and load balancing. */

import { inspect } from 'node:util'
import * as native from '../native.cjs'
import { atOnce, type CallOptions, call, giveBack } from './call.js'
import type { Bytes } from './check.js'
import * as check from './check.js'
import { perform } from './held.js'
import { warn } from './log.js'
import { opened, Stream, type StreamOptions } from './stream.js'

/** Health of an instance. Balancers pick instances that are `up`, or `degraded` ones if no instance is up. */
export type Health = 'starting' | 'up' | 'degraded' | 'draining' | 'down' | 'maintenance'
const HEALTHS: readonly Health[] = ['starting', 'up', 'degraded', 'draining', 'down', 'maintenance']

/** A health with its reason. */
export interface HealthReport {
  health: Health
  /** Why the instance is not up. Every reader of the service sees it, cut to one line of 120 bytes. */
  reason: string
}

type CheckResult = Health | boolean | HealthReport

/** An instance of a service. */
export interface Instance {
  /** The id of the instance, unique within the service. */
  id: string
  service: string
  /** The namespace of the registry. */
  namespace: string
  host: string
  /** Port of the instance; 0 for none. */
  port: number
  /** Additional ports by name. */
  ports: Record<string, number>
  /** Relative share of the calls; 0 for none. */
  weight: number
  health: Health
  /** Version of the program. */
  version: string
  /** Zone in which the instance runs. Balancers prefer their own zone. */
  zone: string
  /** Further attributes. */
  attrs: Record<string, string>
  /** Labels without a value, such as `canary`. */
  tags: string[]
  /** Changes when an instance restarts with the same id. */
  incarnation: string
  /** TTL of the session of the instance, in seconds. */
  ttl: number
  /** `host:port`. */
  addr: string
  /** Why the instance is not up, such as `status 503`; empty if it is up. */
  reason: string
  /** Start of the current health, in milliseconds since 1970; 0 if it is unknown. */
  sinceMs: number
}

/** An instance to register. */
export interface NewInstance {
  /** Name of the service. */
  service: string
  /** Host name or address at which clients reach the instance. */
  host: string
  port: number
  /** The id of the instance, unique within the service; derived from the client's instance id by default. */
  id?: string | undefined
  /** Additional ports by name. */
  ports?: Record<string, number> | undefined
  /** Relative share of the calls; 100 by default. */
  weight?: number | undefined
  /** Initial health; `up` by default. */
  health?: Health | undefined
  version?: string | undefined
  zone?: string | undefined
  attrs?: Record<string, string> | undefined
  tags?: string[] | undefined
}

/** Conditions that an instance must all meet. It may have further tags and attributes. */
export interface FilterOptions {
  version?: string | undefined
  zone?: string | undefined
  tags?: string[] | undefined
  attrs?: Record<string, string> | undefined
}

/** Options of a registration. */
export interface RegisterOptions extends CallOptions {
  /** Seconds that the instance stays registered without contact with the store; 15 by default. */
  ttl?: number | undefined
  /** Whether to fail or to replace another instance with the same id. `suffix` always adds the address to the id. */
  onConflict?: 'fail' | 'takeover' | 'suffix' | undefined
  /**
   * Returns the health of the instance. It runs every 5 s. The health is downgraded after three bad results in a row,
   * and upgraded after two good ones. An error, or a result that takes longer than 3 s, counts as `down`.
   * The result may have a reason: `{ health: 'down', reason: 'database unreachable' }`.
   */
  healthCheck?: (() => CheckResult | Promise<CheckResult>) | undefined
}

/** A change of the instances of a service. */
export type ServiceEvent =
  | { type: 'snapshot'; instances: Instance[]; revision: bigint }
  | {
      type: 'delta'
      added: Instance[]
      updated: Instance[]
      removed: Instance[]
      revision: bigint
      /** True if events were missed, and this delta was computed by comparing two snapshots. */
      resync: boolean
    }
  | { type: 'stale' }
  | { type: 'fresh' }

function serviceEvent(out: native.ServiceEvent): ServiceEvent {
  const of = (instances: native.Instance[]) => instances as Instance[]
  switch (out.kind) {
    case 'snapshot':
      return { type: 'snapshot', instances: of(out.instances), revision: out.revision }
    case 'delta': {
      const { revision, resync } = out
      return {
        type: 'delta',
        added: of(out.added),
        updated: of(out.updated),
        removed: of(out.removed),
        revision,
        resync,
      }
    }
    case 'fresh':
      return { type: 'fresh' }
    default:
      return { type: 'stale' }
  }
}

/** Load balancing policy: weighted round-robin, weighted random, the less loaded of two, or by key. */
export type Policy = 'round-robin' | 'weighted-random' | 'p2c' | 'ring-hash'
const POLICIES: readonly Policy[] = ['round-robin', 'weighted-random', 'p2c', 'ring-hash']

/** @internal Rejects unknown options of a balancer, and returns its policy. */
export function checkedPolicy(name: string, options: { policy?: Policy | undefined } | undefined): Policy {
  check.known(name, options, ['cacheDir', 'cacheMaxAgeMs', 'policy', 'signal'])
  return check.oneOf('policy', options?.policy ?? 'round-robin', POLICIES)
}

function numbers(name: string, given: Record<string, number>): Record<string, number> {
  const entries = Object.entries(check.record(name, given))
  return Object.fromEntries(
    entries.map(([key, value]) => [key, check.whole(`${name}.${key}`, value, 0, 65535)]),
  )
}

function strings(name: string, given: Record<string, string>): Record<string, string> {
  const entries = Object.entries(check.record(name, given))
  return Object.fromEntries(entries.map(([key, value]) => [key, check.text(`${name}.${key}`, value)]))
}

/** Names what was thrown, without its message. */
function nameOf(thrown: unknown): string {
  return thrown instanceof Error ? thrown.name : typeof thrown
}

/** Whether `thrown` reports a cancellation, which is no crash. */
function isAbort(thrown: unknown, signal: AbortSignal | undefined): boolean {
  return nameOf(thrown) === 'AbortError' || (signal?.aborted === true && thrown === signal.reason)
}

/** Lets a balancer or a subscription start while the store is unreachable. */
export interface CacheOptions {
  /** Directory for the instances, which are used if the store doesn't answer at the start. */
  cacheDir?: string | undefined
  /** For how long they are used after they were last current, in milliseconds; an hour by default. */
  cacheMaxAgeMs?: number | undefined
}

/** The service registry of a namespace. */
export class Registry {
  readonly #native: native.Registry

  /** @internal */
  constructor(registry: native.Registry) {
    this.#native = registry
  }

  /** Registers an instance. It is registered again after failures, until it is deregistered. */
  async register(instance: NewInstance, options?: RegisterOptions): Promise<Registration> {
    check.record('instance', instance)
    check.known('instance', instance, [
      'service',
      'host',
      'port',
      'id',
      'ports',
      'weight',
      'health',
      'version',
      'zone',
      'attrs',
      'tags',
    ])
    check.known('options of register', options, ['ttl', 'onConflict', 'healthCheck', 'signal'])
    const given: native.RegisterIn = {
      service: check.text('service', instance.service),
      host: check.text('host', instance.host),
      port: check.whole('port', instance.port ?? 0, 0, 65535),
      id: check.text('id', instance.id ?? ''),
      ports: numbers('ports', instance.ports ?? {}),
      weight: check.whole('weight', instance.weight ?? 100, 0, 0xffff_ffff),
      health: check.oneOf('health', instance.health ?? 'up', HEALTHS),
      version: check.text('version', instance.version ?? ''),
      zone: check.text('zone', instance.zone ?? ''),
      attrs: strings('attrs', instance.attrs ?? {}),
      tags: check.texts('tags', instance.tags ?? []),
      ttlMs: check.maybe(options?.ttl, (ttl) => check.ttl('ttl', ttl)),
      conflict: check.oneOf('onConflict', options?.onConflict ?? 'fail', ['fail', 'takeover', 'suffix']),
    }
    const ask = prober(options?.healthCheck, { service: given.service })
    const entry = await call(options, (cancel) => this.#native.register(given, ask, cancel))
    return new Registration(entry)
  }
  /**
   * Registers an instance while `work` runs, and returns its result. If `work` throws anything but an abort, the end
   * counts as a crash. `await using` cannot see an exception, and always deregisters in order.
   */
  async withRegistration<T>(
    instance: NewInstance,
    work: (registration: Registration) => Promise<T> | T,
    options?: RegisterOptions,
  ): Promise<T> {
    check.callable('work', work)
    const registration = await this.register(instance, options)

    let result: T
    try {
      result = await perform(work, registration)
    } catch (thrown) {
      // The reason omits the message, which can be secret.
      const ended = isAbort(thrown, options?.signal)
        ? registration.deregister()
        : registration.fail(`application threw ${nameOf(thrown)}`)
      // Only warn, so that this does not mask the error thrown by `work`.
      await ended.catch((trouble: Error) =>
        warn('deregistration failed', { service: instance.service }, trouble),
      )
      throw thrown
    }
    await registration.deregister()
    return result
  }
  /** Returns a registry whose `resolve`, `subscribe` and `balancer` find only such instances. */
  matching(filter: FilterOptions): Registry {
    check.known('filter', check.record('filter', filter), ['version', 'zone', 'tags', 'attrs'])
    const version = check.maybe(filter.version, (version) => check.text('version', version))
    const zone = check.maybe(filter.zone, (zone) => check.text('zone', zone))
    const tags = check.texts('tags', filter.tags ?? [])
    return new Registry(this.#native.matching(version, zone, tags, strings('attrs', filter.attrs ?? {})))
  }
  /** Returns the current instances of a service. */
  async resolve(service: string, options?: CallOptions): Promise<Instance[]> {
    check.known('options of resolve', options, ['signal'])
    const name = check.text('service', service)
    return (await call(options, (cancel) => this.#native.resolve(name, cancel))) as Instance[]
  }
  /** Watches the instances of a service: all instances first, then each change. */
  subscribe(service: string, options?: StreamOptions & CacheOptions): Promise<Stream<ServiceEvent>> {
    check.known('options of subscribe', options, ['cacheDir', 'cacheMaxAgeMs', 'ref', 'signal'])
    const name = check.text('service', service)
    const registry = this.#cached(options)
    return opened(options, (cancel) => registry.subscribe(name, cancel), serviceEvent)
  }
  /** Returns the sorted names of the services that have an instance. */
  async services(options?: CallOptions): Promise<string[]> {
    check.known('options of services', options, ['signal'])
    return await call(options, (cancel) => this.#native.services(cancel))
  }
  /** Watches all services of the namespace: all instances first, then each change. */
  subscribeAll(options?: StreamOptions & CacheOptions): Promise<Stream<ServiceEvent>> {
    check.known('options of subscribeAll', options, ['cacheDir', 'cacheMaxAgeMs', 'ref', 'signal'])
    const registry = this.#cached(options)
    return opened(options, (cancel) => registry.subscribeAll(cancel), serviceEvent)
  }
  /** Returns a balancer for a service. */
  async balancer(
    service: string,
    options?: CallOptions & CacheOptions & { policy?: Policy | undefined },
  ): Promise<Balancer> {
    const policy = checkedPolicy('options of balancer', options)
    const name = check.text('service', service)
    const registry = this.#cached(options)
    return new Balancer(await call(options, (cancel) => registry.balancer(name, policy, cancel)))
  }
  #cached(options: CacheOptions | undefined): native.Registry {
    const dir = check.maybe(options?.cacheDir, (dir) => check.text('cacheDir', dir))
    const maxAge = check.maybe(options?.cacheMaxAgeMs, (age) => check.millis('cacheMaxAgeMs', age))
    return this.#native.cached(dir, maxAge)
  }
}

interface HealthProbe {
  healthCheck: () => CheckResult | Promise<CheckResult>
  /** Whether the last check failed. Consecutive failures cause only one warning. */
  warned: boolean
  /** The fields that name the service or election in a warning. */
  subject: Record<string, string>
}

/** @internal Returns the function through which the native layer runs a health check. */
export function prober(
  given: RegisterOptions['healthCheck'],
  subject: Record<string, string>,
): ((request: number) => void) | undefined {
  return check.maybe(given, (healthCheck) => {
    check.callable('healthCheck', healthCheck)
    const probe: HealthProbe = { healthCheck, warned: false, subject }
    return (request: number) => void reportHealth(request, probe)
  })
}

/** Returns the result of a check as a report, or `undefined` if it is invalid. */
function asReport(result: CheckResult): HealthReport | undefined {
  if (typeof result === 'boolean') return { health: result ? 'up' : 'down', reason: '' }
  const { health, reason = '' } = typeof result === 'string' ? { health: result } : (result ?? {})
  return HEALTHS.includes(health) && typeof reason === 'string' ? { health, reason } : undefined
}

async function reportHealth(request: number, probe: HealthProbe): Promise<void> {
  let report: HealthReport = { health: 'down', reason: 'check returned an invalid result' }
  let trouble: Error | string | undefined
  try {
    const said = await probe.healthCheck()
    const valid = asReport(said)
    if (valid) report = valid
    else trouble = `expected ${HEALTHS.join(', ')}, not ${inspect(said)}`
  } catch (thrown) {
    trouble = thrown instanceof Error ? thrown : inspect(thrown)
    // Only the log gets the message, which can be secret.
    report = { health: 'down', reason: `check threw ${nameOf(thrown)}` }
  }
  native.answerProbe(request, report.health, report.reason)
  if (trouble !== undefined && !probe.warned) {
    warn('health check failed, counting it as down', probe.subject, trouble, 'FOLKMOOT_HEALTH_CHECK')
  }
  probe.warned = trouble !== undefined
}

/** An event of a registration: it was registered again, or another client has taken over its id. */
export type RegistrationEvent = { type: 'reregistered'; epoch: number } | { type: 'conflict' }

/** Holds a reference to each active registration, because garbage collection would deregister it. */
const registered = new Set<Registration>()

/**
 * A registered instance. Deregister it with `await using` or {@link Registration.deregister}. Until then it
 * stays registered, even without a reference to this object.
 */
export class Registration implements AsyncDisposable {
  readonly #native: native.Registration

  /** @internal */
  constructor(registration: native.Registration) {
    this.#native = registration
    registered.add(this)
  }
  /** The id of the instance, unique within the service. */
  get id(): string {
    return atOnce(() => this.#native.id())
  }
  /**
   * Reports the health of the instance, and why it is not up. Every reader of the service sees the reason, so it must
   * not contain a secret. While the health stays the same, a new reason is written at most once a minute.
   */
  setHealth(health: Health, reason?: string): void {
    const said = check.oneOf('health', health, HEALTHS)
    const why = check.text('reason', reason ?? '')
    atOnce(() => this.#native.setHealth(said, why))
  }
  /** Watches the events of the registration. */
  events(options?: StreamOptions): Stream<RegistrationEvent> {
    const event = (out: native.RegistrationEvent): RegistrationEvent => {
      if (out.kind !== 'conflict') return { type: 'reregistered', epoch: out.epoch }
      registered.delete(this)
      return { type: 'conflict' }
    }
    return new Stream(
      atOnce(() => this.#native.events()),
      event,
      options,
    )
  }
  /** Reports the instance as draining, and waits `graceMs` for clients to notice. */
  async drain(graceMs: number, options?: CallOptions): Promise<void> {
    const grace = check.millis('graceMs', graceMs)
    await call(options, (cancel) => this.#native.drain(grace, cancel))
  }
  /** Removes the instance from the registry. If the call is cancelled, this continues in the background. */
  deregister(options?: CallOptions): Promise<void> {
    return giveBack(options, (cancel) => {
      registered.delete(this)
      return this.#native.deregister(cancel)
    })
  }
  /** Marks the instance as down for this reason, and removes it, so that its end counts as a crash. */
  async fail(reason: string, options?: CallOptions): Promise<void> {
    const why = check.text('reason', reason)
    await giveBack(options, (cancel) => {
      registered.delete(this)
      return this.#native.fail(why, cancel)
    })
  }
  async [Symbol.asyncDispose](): Promise<void> {
    await this.deregister()
  }
}

/** Selects instances of a service. While the store is unreachable, it uses the last known instances. */
export class Balancer {
  readonly #native: native.Balancer

  /** @internal */
  constructor(balancer: native.Balancer) {
    this.#native = balancer
  }
  /** Selects an instance, or throws `NO_INSTANCES`. `key` is used only by the policy `ring-hash`. */
  pick(key?: Bytes): Pick {
    const by = check.maybe(key, (key) => check.bytes('key', key))
    return new Pick(atOnce(() => this.#native.pick(by)))
  }
  /** @internal Starts a request of `serviceFetch`. Errors are those of the native layer. */
  httpCall(...request: Parameters<native.Balancer['httpCall']>): native.HttpCall {
    return this.#native.httpCall(...request)
  }
  /** The last known instances. */
  instances(): Instance[] {
    return atOnce(() => this.#native.instances()) as Instance[]
  }
}

/** An instance that was picked for one call. Report the result, so that failing instances are avoided. */
export class Pick {
  readonly #native: native.Pick
  /** The picked instance. */
  readonly instance: Instance

  /** @internal */
  constructor(pick: native.Pick) {
    this.#native = pick
    this.instance = atOnce(() => pick.instance()) as Instance
  }
  /** `host:port`. */
  get addr(): string {
    return this.instance.addr
  }
  /** `http://host:port`. */
  get url(): string {
    return `http://${this.instance.addr}`
  }
  /** Reports that the call succeeded. The latency is measured from the pick, unless it is given. */
  ok(latencyMs?: number): void {
    this.#finish(true, latencyMs)
  }
  /** Reports that the call failed because of the instance. */
  fail(latencyMs?: number): void {
    this.#finish(false, latencyMs)
  }
  #finish(success: boolean, latencyMs: number | undefined): void {
    const latency = check.maybe(latencyMs, (latency) => check.millis('latencyMs', latency))
    atOnce(() => this.#native.finish(success, latency))
  }
}
