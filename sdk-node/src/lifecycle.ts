/** The startup and shutdown of a service. */

import cluster from 'node:cluster'
import { type AddressInfo, Server } from 'node:net'
import { setTimeout as sleep } from 'node:timers/promises'
import { inspect } from 'node:util'
import type { Declarations } from '../native.cjs'
import { advertisedHost } from './address.js'
import { call, kind, onAbort } from './call.js'
import * as check from './check.js'
import { Client } from './client.js'
import type { ConfigOptions, ConfigReader, Parser } from './config.js'
import type { Leadership, LeadOptions } from './election.js'
import { GracefulServer } from './http-server.js'
import { warn } from './log.js'
import type { ConsumeOptions, JobOptions, Message, Tick } from './recipes.js'
import type { NewInstance, RegisterOptions, Registration } from './registry.js'

const DRAIN_DEFAULT_MS = 5000
const GRACE_DEFAULT_MS = 20_000
/** Pause before a failed address lookup, or a leader or job that has ended, starts again. */
const RETRY_DELAY_MS = 1000
/** The address lookup whose failure is logged. */
const HOST_WARNING_ATTEMPT = 3
/** Time after the grace period in which interrupted work can end and release its claim. */
const RELEASE_TIMEOUT_MS = 5000
/** Time in which a connection that was accepted at the last moment can send its request. */
const LAST_REQUEST_TIMEOUT_MS = 1000
/** Node fires a timer with a longer delay immediately. */
const TIMER_MAX_MS = 2 ** 31 - 1

const OWN_OPTIONS = [
  'client',
  'environment',
  'namespace',
  'config',
  'configNamespace',
  'configOptions',
  'drainMs',
  'graceMs',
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

/** Options of a {@link Lifecycle}, including those of its registration. `host` and `port` default to the server's. */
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
  readonly #drainMs: number
  readonly #graceMs: number
  readonly #tasks: Task[] = []
  readonly #running = new Map<Task, Promise<void>>()
  /** Aborted when the shutdown begins. */
  readonly #stop = new AbortController()
  /** Aborted by `close`, which cuts a drain short. */
  readonly #closing = new AbortController()

  #client: Client | undefined
  #declarations: Declarations | undefined
  #reader: ConfigReader<T> | undefined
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
    this.#drainMs = check.millis('drainMs', options.drainMs ?? DRAIN_DEFAULT_MS)
    this.#graceMs = check.millis('graceMs', options.graceMs ?? GRACE_DEFAULT_MS)
    const environment = check.maybe(options.environment, (name) => check.text('environment', name))
    this.#client = environment === undefined ? options.client : options.client?.inEnvironment(environment)
  }

  /** The service's client. It stays open until the last request has finished. */
  get client(): Client {
    this.#client ??= Client.create({ environment: this.#options.environment })
    return this.#client
  }

  /** The current configuration. Reading it sends no request. Throws if none has been loaded. */
  get config(): T {
    if (this.#reader) return this.#reader.current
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
    const run = (signal: AbortSignal) => this.client.lead(name, work, { ...options, signal })
    this.#declare({ name, graceMs: this.#graceMs, isExclusive: true, run }, options)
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
  }

  /**
   * Loads the configuration, and keeps it up to date. Call this before the server listens.
   *
   * This and {@link Lifecycle.start} reject with `FAILED_PRECONDITION` if a running lifecycle of another service or
   * registry namespace has one of the jobs or elections, or gets the same configuration by default.
   */
  load(): Promise<void> {
    this.#loaded ??= this.#load()
    return this.#loaded
  }

  async #load(): Promise<void> {
    const { config, configNamespace = this.#service, configOptions } = this.#options
    await this.#declareNames()
    if (!config) return
    const options = { ...configOptions, signal: this.#stop.signal }
    this.#reader = await this.client.config(configNamespace).typed(config, options)
  }

  async #declareNames(): Promise<void> {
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
    this.#started ??= ignoreAbort(this.#start(address), this.#stop.signal)
    return this.#started
  }

  async #start(address: Pick<AddressInfo, 'address' | 'port'> | undefined): Promise<void> {
    // An aborted call only checks its arguments, so a bad schedule fails the startup before any traffic arrives.
    const aborted = AbortSignal.abort()
    await Promise.all(this.#tasks.map((task) => ignoreAbort(task.run(aborted), aborted)))
    await this.load()
    // Leaders and jobs may have been added after the configuration was loaded.
    await this.#declareNames()

    const port = this.#options.port ?? address?.port
    if (port === undefined) throw new TypeError('the server has no TCP port; set the option port')
    const host = this.#options.host ?? (await this.#findHost(address?.address))
    const instance = { ...pick(this.#options, INSTANCE_OPTIONS), service: this.#service, host, port }
    const options = { ...pick(this.#options, REGISTER_OPTIONS), signal: this.#stop.signal }
    const registry = this.client.registry(this.#namespace)
    this.#registration = await registry.register(instance, options)

    for (const task of this.#tasks) this.#running.set(task, this.#keepRunning(task))
  }

  async #findHost(bound: string | undefined): Promise<string> {
    // The store's name may not resolve while it is down, or before the client's first lookup.
    for (let attempt = 1; ; attempt++) {
      const host = await advertisedHost(this.client.endpoints, bound)
      if (host) return host
      if (attempt === HOST_WARNING_ATTEMPT) {
        const message =
          'no route to the store, so the address to register is unknown; check the endpoints or set host'
        warn(message, { service: this.#service })
      }
      await pause(this.#stop.signal)
      this.#stop.signal.throwIfAborted()
    }
  }

  async #keepRunning(task: Task): Promise<void> {
    const { signal } = this.#stop
    while (!signal.aborted && !this.client.closed) {
      const isHeldBack = this.#declarations?.permits(task.name) === false
      await ignoreAbort(isHeldBack ? undefined : task.run(signal), signal).catch((thrown) => {
        const cause = thrown instanceof Error ? thrown : inspect(thrown)
        warn('leader or job failed, starting it again', { name: task.name }, cause)
      })
      await pause(signal)
    }
  }

  /**
   * Resigns, stops claiming ticks, and reports the instance as draining. Resolves when `drainMs` has passed and the
   * running ticks have ended. Keep serving requests until then.
   */
  async drain(): Promise<void> {
    this.#drained ??= Promise.all([this.#stopTasks(), this.#drainRegistration()])
    await this.#drained
  }

  async #drainRegistration(): Promise<void> {
    await Promise.allSettled([this.#started])
    const { signal } = this.#closing
    const drained = this.#registration?.drain(this.#drainMs, { signal })
    await ignoreAbort(drained, signal).catch((thrown: Error) =>
      warn('drain failed', { service: this.#service }, thrown),
    )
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

    let isTerminating = false
    const terminate = () => {
      isTerminating = true
      this.#stop.abort()
    }
    // A worker may get SIGTERM from both its primary and its supervisor, but a second Ctrl-C ends the process.
    process.on('SIGTERM', terminate).once('SIGINT', terminate)

    const graceful = new GracefulServer(server)
    const stopped = Promise.race([
      whenAborted(this.#stop.signal),
      whenAborted(options?.signal),
      graceful.closed,
    ])
    const started = graceful.listening().then((address) => this.start(address))
    try {
      await Promise.race([started, stopped])
      await stopped
    } finally {
      await this.#shutDown(graceful, options).finally(() => {
        process.off('SIGTERM', terminate).off('SIGINT', terminate)
        // The channel to the primary would keep a worker alive.
        if (isTerminating && cluster.worker?.isConnected()) cluster.worker.disconnect()
      })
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

function pick<T, K extends keyof T>(from: T, keys: readonly K[]): Pick<T, K> {
  return Object.fromEntries(keys.map((key) => [key, from[key]])) as Pick<T, K>
}

/** Waits for a call, and treats its cancellation by `signal` as a normal end. */
async function ignoreAbort(pending: Promise<unknown> | undefined, signal: AbortSignal): Promise<void> {
  try {
    await pending
  } catch (thrown) {
    if (!signal.aborted || thrown !== signal.reason) throw thrown
  }
}

/** Waits before the next attempt, or until `signal` is aborted. */
function pause(signal: AbortSignal): Promise<void> {
  return sleep(RETRY_DELAY_MS, undefined, { signal }).catch(() => {})
}

function whenAborted(signal: AbortSignal | undefined): Promise<void> {
  return new Promise((resolve) => {
    if (signal?.aborted) resolve()
    else if (signal) onAbort(signal, resolve)
  })
}

async function endsWithin(pending: Promise<unknown>, timeoutMs: number): Promise<boolean> {
  const timer = new AbortController()
  const timeout = sleep(Math.min(timeoutMs, TIMER_MAX_MS), false, { signal: timer.signal })
  return Promise.race([pending.then(() => true), timeout]).finally(() => timer.abort())
}
