/**
 * Lets `fetch`, and axios through it, call services by their names.
 *
 * ```js
 * const fetch = serviceFetch('inventory')
 * await fetch('http://inventory/items')
 * ```
 *
 * A request without a response goes to another instance if it wasn't sent, if its method is GET, HEAD, OPTIONS or
 * TRACE, or if it has an `Idempotency-Key` header. A response is never retried.
 *
 * @packageDocumentation
 */

import { kind } from './call.js'
import * as check from './check.js'
import { Client } from './client.js'
import {
  checkDispatch,
  type Dispatcher,
  type DispatchOptions,
  directDispatcher,
  globalDispatcher,
  type Handler,
  header,
  UnsupportedError,
} from './dispatcher.js'
import { CallError, Exchange, type ServedBy } from './exchange.js'
import { type Balancer, checkedPolicy, Registry } from './registry.js'

export type { ServedBy }

type BalancerOptions = Omit<NonNullable<Parameters<Registry['balancer']>[1]>, 'signal'>

/** Options of {@link serviceFetch}, including those of the balancers, such as `policy` and `cacheDir`. */
export interface ServiceFetchOptions extends BalancerOptions {
  /** Where to look the services up. By default, a client is created from the environment. */
  registry?: Registry | undefined
  /** How many instances a request tries at most; 3 by default, and 1 turns retries off. */
  attempts?: number | undefined
  /** The request header whose value is the key for the policy `ring-hash`. */
  hashHeader?: string | undefined
  /** An undici `Agent` for the connections to instances, such as one with a CA. By default, that of `fetch`. */
  dispatcher?: object | undefined
}

/** The members of `RequestInit` in the Fetch standard. */
const INIT_KEYS = [
  'body',
  'cache',
  'credentials',
  'duplex',
  'headers',
  'integrity',
  'keepalive',
  'method',
  'mode',
  'priority',
  'redirect',
  'referrer',
  'referrerPolicy',
  'signal',
  'window',
]

const servers = new WeakMap<Response, ServedBy>()

/** Returns the instance that has sent a response, or `undefined` if it came from another host. */
export function servedBy(response: Response): ServedBy | undefined {
  return servers.get(response)
}

/**
 * Returns a `fetch` that sends requests for these services to their instances. It treats all other hosts as the global
 * `fetch` does. The first request for a service reads its instances.
 *
 * A request without a response rejects with a `TypeError` that names the service and the cause.
 */
export function serviceFetch(
  services: string | readonly string[],
  options: ServiceFetchOptions = {},
): typeof fetch {
  const named = new Services(typeof services === 'string' ? [services] : services, options)
  // An application may assign the result to the global.
  const send = globalThis.fetch

  return async (input, init) => {
    const copy = copyInit(input, init)
    const { signal = input instanceof Request ? input.signal : null } = copy
    const route = new Route(named, signal ?? undefined, init?.dispatcher as Dispatcher | undefined)
    try {
      const response = await send(input, Object.assign(copy, { dispatcher: route }))
      if (route.exchange) servers.set(response, route.exchange.servedBy)
      return response
    } catch (thrown) {
      const cause = thrown instanceof TypeError ? thrown.cause : undefined
      if (!(cause instanceof CallError || cause instanceof UnsupportedError)) throw thrown
      throw new TypeError(`fetch failed: ${cause.message}`, { cause })
    }
  }
}

/** Copies the options of `fetch`. A spread alone would miss inherited ones, such as the method of a `Request`. */
function copyInit(input: unknown, init: RequestInit | undefined): RequestInit {
  const copy: Record<string, unknown> = { ...init }
  if (init !== undefined && init !== null) {
    if (typeof init !== 'object') throw new TypeError(`init must be an object; got ${kind(init)}`)
    for (const key of INIT_KEYS) {
      const value = Reflect.get(init, key)
      if (value !== undefined) copy[key] = value
    }
  }

  // Any option resets the referrer of a `Request`, and so would our dispatcher.
  if (input instanceof Request && INIT_KEYS.every((key) => copy[key] === undefined)) {
    copy.referrer = input.referrer
    copy.referrerPolicy = input.referrerPolicy
  }
  return copy
}

interface Service {
  name: string
  balancer?: Balancer
  opening?: Promise<Balancer> | undefined
}

/** The named services, and what their requests share. */
class Services {
  readonly attempts: number | undefined
  readonly hashHeader: string | undefined
  readonly dispatcher: Dispatcher | undefined
  readonly #byOrigin = new Map<string, Service>()
  readonly #balancerOptions: BalancerOptions
  #registry: Registry | undefined

  constructor(names: readonly string[], options: ServiceFetchOptions) {
    check.record('options', options)
    const { registry, attempts, hashHeader, dispatcher, ...others } = options
    // Rejects a misspelt option now, and not at the first request.
    const policy = checkedPolicy("the balancer's options of serviceFetch", others)
    if ((policy === 'ring-hash') !== (hashHeader !== undefined)) {
      throw new TypeError('the policy ring-hash and hashHeader need each other; pass both')
    }
    if (registry !== undefined && !(registry instanceof Registry)) {
      throw new TypeError(`registry must be the result of client.registry(); got ${kind(registry)}`)
    }
    this.dispatcher = dispatcher as Dispatcher | undefined
    if (this.dispatcher !== undefined) check.callable('dispatcher.dispatch', this.dispatcher?.dispatch)

    this.attempts = check.maybe(attempts, (count) => check.whole('attempts', count, 1, 0xffff_ffff))
    this.hashHeader = check.maybe(hashHeader, (name) => check.text('hashHeader', name).toLowerCase())
    this.#registry = registry
    this.#balancerOptions = others
    for (const name of check.texts('services', names)) {
      const host = name.toLowerCase()
      if (!URL.canParse(`http://${host}`) || new URL(`http://${host}`).hostname !== host) {
        throw new TypeError(`a service must be a name such as inventory; got ${JSON.stringify(name)}`)
      }
      const service = { name }
      this.#byOrigin.set(`http://${host}`, service).set(`https://${host}`, service)
    }
  }

  at(origin: string): Service | undefined {
    return this.#byOrigin.get(origin)
  }

  /** Reads the instances of a service. After a failure, the next request tries again. */
  async open(service: Service): Promise<Balancer> {
    this.#registry ??= Client.create({}).registry()
    service.opening ??= this.#registry.balancer(service.name, this.#balancerOptions)
    try {
      service.balancer = await service.opening
      return service.balancer
    } finally {
      service.opening = undefined
    }
  }
}

/** The dispatcher of one call of `fetch`, which uses it for the request and for each redirect. */
class Route implements Dispatcher {
  /** The latest request, if that was for a service. */
  exchange: Exchange | undefined

  constructor(
    private readonly services: Services,
    private readonly signal: AbortSignal | undefined,
    private readonly own: Dispatcher | undefined,
  ) {}

  dispatch(request: DispatchOptions, handler: Handler): boolean {
    this.exchange = undefined
    const service = this.services.at(`${request.origin}`)
    if (service === undefined) return (this.own ?? globalDispatcher(handler)).dispatch(request, handler)

    checkDispatch(request, handler)
    const base = this.own ?? this.services.dispatcher ?? directDispatcher(handler)
    const exchange = new Exchange(service.name, request, handler, base, this.signal)
    this.exchange = exchange
    const { attempts, hashHeader } = this.services
    const start = (balancer: Balancer) =>
      exchange.start(balancer, hashHeader && header(request, hashHeader), attempts)
    const refuse = (error: Error) => exchange.refuse(error, 'store has not listed the instances: ')

    if (service.balancer) start(service.balancer)
    else this.services.open(service).then(start, refuse)
    return true
  }
}
