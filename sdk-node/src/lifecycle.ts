/** The startup and shutdown of a service. */

import { type AddressInfo, Server } from 'node:net'
import { inspect } from 'node:util'
import { type Declarations, type LifecycleVariables, lifecycleVariables } from '../native.cjs'
import { advertisedHost } from './address.js'
import { atOnce, call, kind } from './call.js'
import * as check from './check.js'
import { Client } from './client.js'
import type { ConfigOptions, ConfigReader } from './config.js'
import { Leadership, type LeadOptions } from './election.js'
import { perform } from './held.js'
import { GracefulServer } from './http-server.js'
import { checkLogger, info, type Logger, useLogger, warn } from './log.js'
import { type Parser, parseFunction } from './model.js'
import { type ConsumeOptions, type JobOptions, type Message, Tick } from './recipes.js'
import type { NewInstance, RegisterOptions, Registration } from './registry.js'
import { standIn } from './stand-ins.js'
import { waitForSuccessor } from './successor.js'
import { failStart, planStop, StopRequests, warnOfEarlyKill } from './supervisor.js'
import { UnstartedCheck } from './unstarted.js'
import { endsWithin, ignoreAbort, pause, TIMER_MAX_MS, whenAborted } from './waits.js'

const DRAIN_DEFAULT_MS = 5000
const GRACE_DEFAULT_MS = 20_000
/** Pause before a leader or job that has ended starts again. */
const RETRY_DELAY_MS = 1000
/** Time after the grace period in which interrupted work can end and release its claim. */
const RELEASE_TIMEOUT_MS = 5000
/** Time in which a connection that was accepted at the last moment can send its request. */
const LAST_REQUEST_TIMEOUT_MS = 1000
/** Length of a leadership in a test. */
const TEST_TERM_MS = 100

const OWN_OPTIONS = [
  'client',
  'environment',
  'namespace',
  'config',
  'configNamespace',
  'configOptions',
  'drainMs',
  'graceMs',
  'logger',
]
const INSTANCE_OPTIONS = [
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
] as const
const REGISTER_OPTIONS = ['ttl', 'onConflict', 'healthCheck'] as const

/**
 * Options of a {@link Lifecycle}, including those of its registration. `host` and `port` default to the server's.
 *
 * `FOLKMOOT_ADVERTISE_HOST`, `FOLKMOOT_ADVERTISE_PORT` and `FOLKMOOT_DRAIN_SECONDS` take precedence over the options.
 * With `FOLKMOOT_PASSIVE=1`, the lifecycle only loads the configuration.
 */
export interface LifecycleOptions<T>
  extends Partial<Omit<NewInstance, 'service'>>,
    Omit<RegisterOptions, 'signal'> {
  /** A client to use, which stays open. By default, the lifecycle creates one from the environment. */
  client?: Client | undefined
  /** The environment, such as `prod`; by default that of `client`, or else `FOLKMOOT_ENVIRONMENT`. */
  environment?: string | undefined
  /** The registry's namespace; `default` by default. */
  namespace?: string | undefined
  /** The configuration's parser, such as a zod schema. Without it, no configuration is loaded. */
  config?: Parser<T> | undefined
  /** The configuration's namespace; the service's name by default. */
  configNamespace?: string | undefined
  configOptions?: Omit<ConfigOptions<T>, 'signal'> | undefined
  /** Milliseconds that callers get to notice that the instance is draining; 5000 by default. */
  drainMs?: number | undefined
  /** Milliseconds that running jobs get to finish, and that requests get after the drain; 20,000 by default. */
  graceMs?: number | undefined
  /** Receives a line for each step, and all other log records of this process. Fastify's logger by default. */
  logger?: Logger | undefined
}

/** Options of {@link Lifecycle.serve}. */
export interface ServeOptions {
  /** Starts the shutdown, as SIGTERM does. */
  signal?: AbortSignal | undefined
  /**
   * Runs once the server has stopped accepting connections, and is awaited. Close WebSockets and other long-lived
   * connections here. Requests may still be running.
   */
  onClosing?: (() => unknown) | undefined
}

/** Options of {@link Lifecycle.runTick} and {@link Lifecycle.runLeader}. */
export interface RunOptions {
  /** Becomes the work's `lostSignal`. Without it, a leadership is lost after 100 ms. */
  signal?: AbortSignal | undefined
}

/** A declared leader or job. */
interface Task {
  name: string
  graceMs: number
  /** Whether only one service may use the name. Several may consume a queue. */
  isExclusive: boolean
  run(signal: AbortSignal): Promise<unknown>
}

/**
 * Starts and stops a service in the right order: its configuration, registration, leaders and jobs.
 *
 * Pass it to the plugin in `folkmoot/fastify`, or call {@link Lifecycle.load} and {@link Lifecycle.serve}. For a
 * server that doesn't use Node's HTTP modules, call `load`, `start`, `drain` and `close` yourself. A lifecycle runs
 * once, and each `cluster` worker has its own.
 */
export class Lifecycle<T = unknown> implements AsyncDisposable {
  readonly #service: string
  readonly #namespace: string
  readonly #options: LifecycleOptions<T>
  readonly #variables: LifecycleVariables
  readonly #drainMs: number
  readonly #graceMs: number
  readonly #tasks: Task[] = []
  /** The declared work by name, for tests. */
  readonly #leaders = new Map<string, (leadership: Leadership) => unknown>()
  readonly #jobs = new Map<string, (tick: Tick) => unknown>()
  readonly #unstarted: UnstartedCheck
  readonly #running = new Map<Task, Promise<void>>()
  /** Aborted when the shutdown begins. */
  readonly #stop = new AbortController()
  /** Aborted by `close`, which cuts a drain short. */
  readonly #closing = new AbortController()

  #client: Client | undefined
  #declarations: Declarations | undefined
  #reader: ConfigReader<T> | undefined
  #testConfig: { current: T } | undefined
  #registration: Registration | undefined

  // Each step runs once, however often it's called.
  #loaded: Promise<void> | undefined
  #started: Promise<void> | undefined
  #tasksEnded: Promise<unknown> | undefined
  #drained: Promise<unknown> | undefined
  #closed: Promise<void> | undefined

  /** Declares a service, without connecting to the store. */
  constructor(service: string, options: LifecycleOptions<T> = {}) {
    check.known('options of Lifecycle', options, [...OWN_OPTIONS, ...INSTANCE_OPTIONS, ...REGISTER_OPTIONS])
    if (options.client !== undefined && !(options.client instanceof Client)) {
      throw new TypeError(`client must be a Client; got ${kind(options.client)}`)
    }
    if (!options.config && (options.configNamespace || options.configOptions)) {
      throw new TypeError('configNamespace and configOptions need a parser; pass one as config')
    }

    this.#service = check.text('service', service)
    this.#namespace = check.text('namespace', options.namespace ?? 'default')
    this.#options = options
    this.#variables = readVariables()
    const drainMs = check.millis('drainMs', options.drainMs ?? DRAIN_DEFAULT_MS)
    this.#drainMs = this.#variables.drain == null ? drainMs : Math.round(this.#variables.drain * 1000)
    this.#graceMs = check.millis('graceMs', options.graceMs ?? GRACE_DEFAULT_MS)
    const environment = check.maybe(options.environment, (name) => check.text('environment', name))
    this.#client = environment === undefined ? options.client : options.client?.inEnvironment(environment)
    if (options.logger !== undefined) useLogger(checkLogger(options.logger))
    this.#unstarted = new UnstartedCheck(this.#service)
    if (this.#variables.passive) this.#unstarted.end()
  }

  /** The service's client. It stays open until the last request has finished. */
  get client(): Client {
    this.#client ??= Client.create({ environment: this.#options.environment })
    return this.#client
  }

  /** The current configuration. Reading it sends no request. Throws if none has been loaded. */
  get config(): T {
    const source = this.#testConfig ?? this.#reader
    if (source) return source.current
    const advice = this.#options.config
      ? 'await lifecycle.load() first'
      : 'pass a parser as the option config'
    throw new TypeError(`no configuration is loaded; ${advice}`)
  }

  /**
   * Declares work that runs while this process leads an election, as in {@link Client.lead}. It must end when
   * `lostSignal` is aborted. If it returns or throws earlier, the process campaigns again after a second.
   */
  lead(name: string, work: (leadership: Leadership) => unknown, options?: Omit<LeadOptions, 'signal'>): void {
    check.callable('work', work)
    const loggedWork = (leadership: Leadership) => {
      info('became leader', { name })
      return work(leadership)
    }
    const run = (signal: AbortSignal) => this.client.lead(name, loggedWork, { ...options, signal })
    this.#declare({ name, graceMs: this.#graceMs, isExclusive: true, run }, options)
    this.#leaders.set(name, work)
  }

  /** Declares a job, as in {@link Client.every}. Its `graceMs` defaults to the lifecycle's. */
  every(
    name: string,
    schedule: string,
    work: (tick: Tick) => unknown,
    options?: Omit<JobOptions, 'signal'>,
  ): void {
    const graceMs = options?.graceMs ?? this.#graceMs
    const run = (signal: AbortSignal) =>
      this.client.every(name, schedule, work, { ...options, graceMs, signal })
    this.#declare({ name, graceMs, isExclusive: true, run }, options)
    this.#jobs.set(name, work)
  }

  /** Declares a consumer, as in {@link Client.consume}. Its `graceMs` defaults to the lifecycle's. */
  consume(name: string, work: (message: Message) => unknown, options?: Omit<ConsumeOptions, 'signal'>): void {
    const graceMs = options?.graceMs ?? this.#graceMs
    const run = (signal: AbortSignal) => this.client.consume(name, work, { ...options, graceMs, signal })
    this.#declare({ name, graceMs, isExclusive: false, run }, options)
  }

  #declare(task: Task, options: object = {}): void {
    if (this.#started) {
      throw new TypeError(`the service has already started; declare leaders and jobs first name=${task.name}`)
    }
    if ('signal' in options) {
      throw new TypeError(
        `the lifecycle stops its leaders and jobs; remove the option signal name=${task.name}`,
      )
    }
    this.#tasks.push(task)
    this.#unstarted.noteWork()
  }

  /**
   * For tests: parses these values, and makes them the configuration. Resolves once `onChange` has applied them.
   * From then on, the lifecycle loads nothing and starts nothing, so it needs no store.
   */
  async useConfig(values: unknown): Promise<void> {
    const { config, configOptions } = this.#options
    if (!config) throw new TypeError('the lifecycle has no configuration; pass a parser as the option config')
    this.#unstarted.end()

    const old = (this.#testConfig ?? this.#reader)?.current
    const current = parseFunction(config)(values)
    this.#testConfig = { current }
    await configOptions?.onChange?.(old, current)
  }

  /**
   * For tests: runs a job's work once, and returns its result. The tick is for `timeMs`, or else for now. Only its
   * `txn()` needs a store.
   */
  async runTick(name: string, options?: RunOptions & { timeMs?: number | undefined }): Promise<unknown> {
    check.known('options of runTick', options, ['timeMs', 'signal'])
    const timeMs = check.whole('timeMs', options?.timeMs ?? Date.now(), 0, Number.MAX_SAFE_INTEGER)
    const work = declared('job', this.#jobs, name)
    this.#unstarted.end()

    const signal = options?.signal ?? this.#stop.signal
    const tick = standIn(Tick, { timeMs, attempt: 1 }, signal, () => this.client)
    return perform(work, tick)
  }

  /**
   * For tests: runs a leader's work without an election, and returns its result. Work that the loss interrupts
   * resolves too. Only the leadership's `txn()` needs a store.
   */
  async runLeader(name: string, options?: RunOptions): Promise<unknown> {
    check.known('options of runLeader', options, ['signal'])
    const work = declared('leader', this.#leaders, name)
    this.#unstarted.end()

    // The timer of `AbortSignal.timeout` wouldn't keep the test's process alive.
    const term = new AbortController()
    if (!options?.signal) setTimeout(() => term.abort(), TEST_TERM_MS)
    const signal = options?.signal ?? term.signal
    const leadership = standIn(Leadership, {}, signal, () => this.client)
    return perform(work, leadership).catch((thrown) => {
      // Node's timers and streams wrap the signal's reason.
      if (!signal.aborted || ![thrown, thrown?.cause].includes(signal.reason)) throw thrown
    })
  }

  /**
   * Loads the configuration, and keeps it up to date. Call this before the server listens.
   *
   * This and {@link Lifecycle.start} reject with `FAILED_PRECONDITION` if a running lifecycle of another service or
   * registry namespace has one of the jobs or elections, or gets the same configuration by default.
   */
  load(): Promise<void> {
    this.#loaded ??= this.#load().catch(failStart)
    return this.#loaded
  }

  async #load(): Promise<void> {
    if (this.#testConfig) return
    const { config, configNamespace = this.#service, configOptions } = this.#options
    await this.#declareNames()
    if (!config) return
    const options = { ...configOptions, signal: this.#stop.signal }
    this.#reader = await this.client.config(configNamespace).typed(config, options)
    // The stream fails only when the lifecycle or its client closes.
    logReleases(this.#reader, configNamespace, this.#closing.signal).catch(() => {})
  }

  async #declareNames(): Promise<void> {
    if (this.#variables.passive) return
    const names = this.#tasks.filter((task) => task.isExclusive).map(({ name }) => check.text('name', name))
    // A configuration that is named explicitly is shared on purpose.
    const hasDefaultConfig = this.#options.config && this.#options.configNamespace === undefined
    const config = hasDefaultConfig ? this.#service : undefined
    if (names.length === 0 && config === undefined) return

    this.#declarations ??= this.client.declarations(this.#service, this.#namespace)
    const declarations = this.#declarations
    await call({ signal: this.#stop.signal }, (cancel) => declarations.declare(names, config, cancel))
  }

  /**
   * Registers the address on which the server listens, and starts the leaders and jobs. If the store is
   * unreachable, the registration is written once it's back.
   */
  start(address?: Pick<AddressInfo, 'address' | 'port'>): Promise<void> {
    this.#started ??= ignoreAbort(this.#start(address), this.#stop.signal).catch(failStart)
    return this.#started
  }

  async #start(address: Pick<AddressInfo, 'address' | 'port'> | undefined): Promise<void> {
    this.#unstarted.end()
    if (this.#testConfig) return

    // An aborted call only checks its arguments, so a bad schedule fails the startup before any traffic arrives.
    const aborted = AbortSignal.abort()
    await Promise.all(this.#tasks.map((task) => ignoreAbort(task.run(aborted), aborted)))
    await this.load()
    if (this.#variables.passive) {
      info('passive, so nothing is registered and no leaders or jobs run', { service: this.#service })
      return
    }

    // Leaders and jobs may have been added after the configuration was loaded.
    await this.#declareNames()

    warnOfEarlyKill(this.#service, this.#drainMs, this.#graceMs)

    const port = this.#variables.port ?? this.#options.port ?? address?.port
    if (port === undefined) throw new TypeError('the server has no TCP port; set the option port')
    const chosenHost = this.#variables.host ?? this.#options.host
    const host = chosenHost ?? (await advertisedHost(this.client, address, this.#stop.signal))
    const instance = { ...pick(this.#options, INSTANCE_OPTIONS), service: this.#service, host, port }
    const options = { ...pick(this.#options, REGISTER_OPTIONS), signal: this.#stop.signal }
    const registry = this.client.registry(this.#namespace)
    this.#registration = await registry.register(instance, options)
    info('registered', { service: this.#service, id: this.#registration.id, host, port })

    for (const task of this.#tasks) this.#running.set(task, this.#keepRunning(task))
  }

  async #keepRunning(task: Task): Promise<void> {
    const { signal } = this.#stop
    while (!signal.aborted && !this.client.closed) {
      const isHeldBack = this.#declarations?.permits(task.name) === false
      await ignoreAbort(isHeldBack ? undefined : task.run(signal), signal).catch((thrown) => {
        const cause = thrown instanceof Error ? thrown : inspect(thrown)
        warn('leader or job failed, starting it again', { name: task.name }, cause)
      })
      await pause(RETRY_DELAY_MS, signal)
    }
  }

  /**
   * Resigns, stops claiming ticks, and reports the instance as draining. Resolves when `drainMs` has passed and the
   * running ticks have ended. Keep serving requests until then. A cluster worker first gives its replacement time to
   * register, and the drain is shorter if PM2 wouldn't wait for it.
   */
  async drain(): Promise<void> {
    this.#drained ??= Promise.all([this.#stopTasks(), this.#drainRegistration()])
    await this.#drained
  }

  async #drainRegistration(): Promise<void> {
    await Promise.allSettled([this.#started])
    const registration = this.#registration
    const { signal } = this.#closing
    if (!registration || signal.aborted) return

    const { successorMs, totalMs } = planStop(this.#drainMs, this.#graceMs)
    const deadline = performance.now() + totalMs
    if (successorMs > 0) await this.#waitForSuccessor(registration.id, successorMs)

    const remainingMs = Math.max(0, Math.floor(deadline - performance.now()))
    const drainMs = Math.min(this.#drainMs, remainingMs)
    info('draining', { service: this.#service, drain: drainMs / 1000 })
    const drained = ignoreAbort(registration.drain(drainMs, { signal }), signal).catch((thrown: Error) =>
      warn('drain failed', { service: this.#service }, thrown),
    )
    // A drain takes longer if the store is slow to confirm it.
    await endsWithin(drained, remainingMs)
  }

  async #waitForSuccessor(id: string, timeoutMs: number): Promise<void> {
    const waiting = new AbortController()
    const key = `services/${this.#namespace}/${this.#service}/${id}`
    const joined = waitForSuccessor(this.client, key, waiting.signal)
    await endsWithin(Promise.race([joined, whenAborted(this.#closing.signal)]), timeoutMs)
    waiting.abort()
  }

  #stopTasks(): Promise<unknown> {
    this.#stop.abort()
    this.#tasksEnded ??= Promise.all(
      [...this.#running].map(async ([{ name, graceMs }, running]) => {
        const hasEnded = await endsWithin(running, graceMs + RELEASE_TIMEOUT_MS)
        if (!hasEnded) warn('work has not ended within the grace period; make it watch lostSignal', { name })
      }),
    )
    return this.#tasksEnded
  }

  /** Stops the leaders and jobs, deregisters, and closes its client. Call this when the last request has finished. */
  close(): Promise<void> {
    this.#closed ??= this.#close()
    return this.#closed
  }

  async #close(): Promise<void> {
    this.#unstarted.end()
    this.#closing.abort()
    await Promise.allSettled([this.#stopTasks(), this.#started])
    await this.#registration
      ?.deregister()
      .catch((thrown: Error) => warn('deregistration failed', { service: this.#service }, thrown))

    this.#reader?.close()
    await this.#declarations?.end()
    // A cancelled campaign deletes its key in the background. If that key stayed, it could win the election.
    await this.#client?.finishCleanups().catch(() => {})
    if (!this.#options.client) await this.#client?.close()
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  /**
   * Starts the service once an HTTP server listens, and runs it until SIGTERM or SIGINT. Then it resigns, drains,
   * closes the server, lets requests finish, deregisters, closes the client and resolves. If the startup fails, it
   * closes the server and rejects.
   */
  async serve(server: Server, options?: ServeOptions): Promise<void> {
    check.known('options of serve', options, ['signal', 'onClosing'])
    check.maybe(options?.onClosing, (onClosing) => check.callable('onClosing', onClosing))
    if (!(server instanceof Server)) {
      throw new TypeError(
        `server must be an HTTP server, such as the result of app.listen(); got ${kind(server)}`,
      )
    }

    const requests = new StopRequests(() => this.#stop.abort())
    const graceful = new GracefulServer(server)
    const stopped = Promise.race([
      whenAborted(this.#stop.signal),
      whenAborted(options?.signal),
      graceful.closed,
    ])
    const started = graceful.listening().then((address) => this.start(address))
    try {
      await Promise.race([started, stopped]).catch(failStart)
      await stopped
    } finally {
      await this.#shutDown(graceful, options).finally(() => requests.end())
    }
  }

  async #shutDown(server: GracefulServer, options: ServeOptions | undefined): Promise<void> {
    server.endKeepAlive()
    // If something else has closed the server, there is nothing left to drain.
    await Promise.race([this.drain(), server.closed.then(() => this.#stopTasks())])

    server.close(Math.min(this.#graceMs, TIMER_MAX_MS))
    // A framework that is closing answers new requests with 503.
    await endsWithin(server.closed, LAST_REQUEST_TIMEOUT_MS)
    try {
      await options?.onClosing?.()
    } finally {
      await server.closed
      await this.close()
    }
  }
}

function readVariables(): LifecycleVariables {
  try {
    return atOnce(lifecycleVariables)
  } catch (thrown) {
    return failStart(thrown)
  }
}

/** Returns the work that was declared under a name. */
function declared<W>(what: string, works: Map<string, W>, name: string): W {
  const work = works.get(name)
  if (work) return work
  throw new TypeError(`no such ${what} is declared name=${name} declared=${[...works.keys()].join(',')}`)
}

async function logReleases<T>(
  reader: ConfigReader<T>,
  namespace: string,
  signal: AbortSignal,
): Promise<void> {
  for await (const event of reader.watch({ ref: false, signal })) {
    if (event.type !== 'changed') continue
    info('applied a release', { namespace, revision: Number(event.revision), source: event.source })
  }
}

function pick<T, K extends keyof T>(from: T, keys: readonly K[]): Pick<T, K> {
  return Object.fromEntries(keys.map((key) => [key, from[key]])) as Pick<T, K>
}
