/**
 * @internal The interface between Node's `fetch` and its connections, which undici defines. A handler has the callbacks
 * `onConnect` to `onError` up to undici 7, and `onRequestStart` to `onResponseError` from undici 8.
 */

export interface DispatchOptions {
  origin: string | URL
  method: string
  headers: Record<string, string>
  body?: AsyncIterable<Uint8Array> | null | undefined
  servername?: string
}

export interface Dispatcher {
  dispatch(request: DispatchOptions, handler: Handler): boolean
}

type Abort = (reason?: Error) => void
type ResponseHeaders = Record<string, string | string[] | undefined>

interface Controller {
  readonly aborted: boolean
  readonly paused: boolean
  abort: Abort
}

interface OlderHandler {
  onConnect(abort: Abort, context?: unknown): void
  onHeaders(status: number, headers: Buffer[], resume: () => void, statusText: string): boolean
  onData(chunk: Buffer): boolean
  onComplete(trailers: unknown): void
  onError(error: Error): void
  onResponseStarted?(): void
}

interface NewerHandler {
  onRequestStart(controller: Controller, context: unknown): void
  onResponseStart(controller: Controller, status: number, headers: ResponseHeaders, statusText: string): void
  onResponseData(controller: Controller, chunk: Buffer): void
  onResponseEnd(controller: Controller, trailers: unknown): void
  onResponseError(controller: Controller | undefined, error: Error): void
  onResponseStarted?(): void
}

export type Handler = OlderHandler | NewerHandler

/** Follows one attempt. It sees each event before the handler does. */
export interface Observer {
  /** The request is about to be sent. Returns `false` to stop it. */
  connected(): boolean
  responded(status: number, header: (name: string) => string | undefined): void
  /** The handler has got a part of the body, and wants no more for now if `isPaused`. */
  received(isPaused: boolean): void
  completed(): void
  /** Returns the error for the handler, or `undefined` if it must not learn of this attempt. */
  failed(error: Error, isAborted: boolean, isPaused: boolean): Error | undefined
}

const SUPERSEDED = 'attempt was given up before it connected'
const OLDER_GLOBAL = Symbol.for('undici.globalDispatcher.1')
const NEWER_GLOBAL = Symbol.for('undici.globalDispatcher.2')

function isOlder(handler: Handler): handler is OlderHandler {
  return 'onConnect' in handler
}

/** This `fetch` differs from all known versions of undici. */
export class UnsupportedError extends Error {}

function unsupported(what: string): Error {
  const versions = `node=${process.versions.node} undici=${process.versions.undici}`
  return new UnsupportedError(
    `serviceFetch does not support this fetch, upgrade folkmoot: ${what} ${versions}`,
  )
}

/** Throws unless `fetch` has passed a request and a handler of a known form. */
export function checkDispatch(request: DispatchOptions, handler: Handler): void {
  if (!isOlder(handler) && !('onRequestStart' in handler)) throw unsupported('its handler is unknown')
  if (Symbol.iterator in request.headers) throw unsupported('its headers are not a record')
}

/** Returns the dispatcher that `fetch` would use for this handler. All copies of undici share these symbols. */
export function globalDispatcher(handler: Handler): Dispatcher {
  const older = Reflect.get(globalThis, OLDER_GLOBAL)
  const found = isOlder(handler) ? older : (Reflect.get(globalThis, NEWER_GLOBAL) ?? older)
  if (typeof found?.dispatch !== 'function') throw unsupported('its global dispatcher is missing')
  return found
}

const direct = new WeakMap<Dispatcher, Dispatcher>()

/** Like {@link globalDispatcher}, without the proxy of `NODE_USE_ENV_PROXY`: `NO_PROXY` can't list every instance. */
export function directDispatcher(handler: Handler): Dispatcher {
  const global = globalDispatcher(handler)
  let found = direct.get(global)
  if (found === undefined) {
    const key = Object.getOwnPropertySymbols(global).find((one) => one.description === 'no proxy agent')
    if (key === undefined && global.constructor?.name === 'EnvHttpProxyAgent') {
      throw unsupported('its proxy cannot be bypassed without the option dispatcher')
    }
    found = key === undefined ? global : (Reflect.get(global, key) as Dispatcher)
    direct.set(global, found)
  }
  return found
}

/** Returns a header of a request. `name` is in lowercase. */
export function header(request: DispatchOptions, name: string): string | undefined {
  for (const key in request.headers) if (key.toLowerCase() === name) return request.headers[key]
  return undefined
}

/** Fails a request that has no running attempt. */
export function reject(handler: Handler, error: Error): void {
  if (isOlder(handler)) handler.onError(error)
  else handler.onResponseError(undefined, error)
}

/** Returns a handler of the same kind that also reports to the observer. */
export function observed(handler: Handler, observer: Observer): Handler {
  return isOlder(handler) ? new ObservedOlder(handler, observer) : new ObservedNewer(handler, observer)
}

class ObservedOlder implements OlderHandler {
  #isAborted = false
  #isPaused = false

  constructor(
    private readonly handler: OlderHandler,
    private readonly observer: Observer,
  ) {}

  onConnect(abort: Abort, context?: unknown): void {
    const abortForCaller: Abort = (reason) => {
      this.#isAborted = true
      abort(reason)
    }
    if (this.observer.connected()) this.handler.onConnect(abortForCaller, context)
    else abort(new Error(SUPERSEDED))
  }
  onResponseStarted(): void {
    this.handler.onResponseStarted?.()
  }
  onHeaders(status: number, headers: Buffer[], resume: () => void, statusText: string): boolean {
    this.observer.responded(status, (name) => {
      const at = headers.findIndex((field, index) => index % 2 === 0 && `${field}`.toLowerCase() === name)
      return at < 0 ? undefined : `${headers[at + 1]}`
    })
    const resumeForCaller = () => {
      this.#isPaused = false
      resume()
    }
    return this.handler.onHeaders(status, headers, resumeForCaller, statusText)
  }
  onData(chunk: Buffer): boolean {
    const wantsMore = this.handler.onData(chunk)
    this.#isPaused = wantsMore === false
    this.observer.received(this.#isPaused)
    return wantsMore
  }
  onComplete(trailers: unknown): void {
    this.observer.completed()
    this.handler.onComplete(trailers)
  }
  onError(error: Error): void {
    const shown = this.observer.failed(error, this.#isAborted, this.#isPaused)
    if (shown) this.handler.onError(shown)
  }
}

class ObservedNewer implements NewerHandler {
  constructor(
    private readonly handler: NewerHandler,
    private readonly observer: Observer,
  ) {}

  onRequestStart(controller: Controller, context: unknown): void {
    if (this.observer.connected()) this.handler.onRequestStart(controller, context)
    else controller.abort(new Error(SUPERSEDED))
  }
  onResponseStarted(): void {
    this.handler.onResponseStarted?.()
  }
  onResponseStart(
    controller: Controller,
    status: number,
    headers: ResponseHeaders,
    statusText: string,
  ): void {
    this.observer.responded(status, (name) => headers[name]?.toString())
    this.handler.onResponseStart(controller, status, headers, statusText)
  }
  onResponseData(controller: Controller, chunk: Buffer): void {
    this.handler.onResponseData(controller, chunk)
    this.observer.received(controller.paused)
  }
  onResponseEnd(controller: Controller, trailers: unknown): void {
    this.observer.completed()
    this.handler.onResponseEnd(controller, trailers)
  }
  onResponseError(controller: Controller | undefined, error: Error): void {
    const shown = this.observer.failed(error, controller?.aborted === true, controller?.paused === true)
    if (shown) this.handler.onResponseError(controller, shown)
  }
}
