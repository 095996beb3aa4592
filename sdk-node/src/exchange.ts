/** One request of `fetch` to a service. It reports what it sees, and the native layer decides. */

import { HttpCall, type HttpTarget } from '../native.cjs'
import {
  type Dispatcher,
  type DispatchOptions,
  type Handler,
  header,
  type Observer,
  observed,
  reject,
} from './dispatcher.js'
import { translated } from './errors.js'
import type { Balancer } from './registry.js'

const CONNECT_TIMEOUT_MS = HttpCall.connectTimeoutMs()
/** The largest body that is kept for a retry. */
const KEPT_BYTES_MAX = 16 * 1024 * 1024
const STATUS_FINAL_MIN = 200

const TIMEOUT_CODES = new Set(['UND_ERR_HEADERS_TIMEOUT', 'UND_ERR_BODY_TIMEOUT'])
const CALLER_CODES = new Set([
  'UND_ERR_INVALID_ARG',
  'UND_ERR_NOT_SUPPORTED',
  'UND_ERR_REQ_CONTENT_LENGTH_MISMATCH',
  'UND_ERR_CLOSED',
  'UND_ERR_DESTROYED',
])

type Failure = 'unsent' | 'broken' | 'timeout' | 'caller'
type Coded = Error & { code?: string }

/** The instance that has answered a request. */
export interface ServedBy {
  /** The id of the instance. */
  id: string
  /** `host:port`. */
  addr: string
  /** How many instances the request has tried, including this one. */
  attempts: number
}

/** @internal The cause of a failed `fetch`. It has the code of its own cause, such as `ECONNREFUSED`. */
export class CallError extends Error {
  readonly code: string | undefined

  constructor(message: string, cause: Coded) {
    super(message, { cause })
    this.code = cause.code
  }
}

/** The body of a request, which `fetch` lets us read only once. */
class Upload {
  readonly #source: AsyncIterator<Uint8Array>
  readonly #kept: Promise<IteratorResult<Uint8Array>>[] | undefined
  #hasBegun = false
  #hasCallEnded = false
  #readers = 0
  #readMs = 0
  #readingSince: number | undefined

  constructor(source: AsyncIterable<Uint8Array>, isKept: boolean) {
    this.#source = source[Symbol.asyncIterator]()
    this.#kept = isKept ? [] : undefined
  }

  get canResend(): boolean {
    return this.#kept !== undefined || !this.#hasBegun
  }

  /** How long the current attempt has waited for the caller. */
  get callerMs(): number {
    return this.#readMs + (this.#readingSince === undefined ? 0 : performance.now() - this.#readingSince)
  }

  async *chunks(): AsyncGenerator<Uint8Array> {
    this.#hasBegun = true
    this.#readMs = 0
    this.#readers++
    try {
      for (let index = 0; ; index++) {
        const next = this.#kept?.[index] ?? this.#source.next()
        if (this.#kept) this.#kept[index] = next

        this.#readingSince = performance.now()
        const result = await next
        this.#readMs = this.callerMs
        this.#readingSince = undefined
        if (result.done) return
        yield result.value
      }
    } finally {
      this.#readers--
      this.#cancelIfUnused()
    }
  }

  /** Notes that no further attempt follows. */
  end(): void {
    this.#hasCallEnded = true
    this.#cancelIfUnused()
  }

  /** Lets the caller's stream close its file. An attempt that still reads would take that for the body's end. */
  #cancelIfUnused(): void {
    if (this.#hasCallEnded && this.#readers === 0) this.#source.return?.().catch(() => {})
  }
}

/** @internal A request, from its first attempt to the end of the response's body. */
export class Exchange {
  servedBy: ServedBy = { id: '', addr: '', attempts: 0 }
  upload: Upload | undefined

  constructor(
    readonly service: string,
    private readonly request: DispatchOptions,
    readonly handler: Handler,
    private readonly base: Dispatcher,
    readonly signal: AbortSignal | undefined,
  ) {}

  start(balancer: Balancer, hashKey: string | undefined, attempts: number | undefined): void {
    const { method, body } = this.request
    let call: HttpCall
    try {
      this.signal?.throwIfAborted()
      const key = hashKey === undefined ? undefined : Buffer.from(hashKey, 'latin1')
      call = balancer.httpCall(method, Boolean(header(this.request, 'idempotency-key')), key, attempts)
    } catch (thrown) {
      this.refuse(translated(thrown) as Error)
      return
    }

    if (body) {
      // `fetch` sets this header for a body in memory.
      const isSmall = Number(header(this.request, 'content-length')) <= KEPT_BYTES_MAX
      this.upload = new Upload(body, isSmall && call.isRepeatable())
    }
    this.send(call)
  }

  /** Fails a request that has found no instance. */
  refuse(error: Error, context = ''): void {
    const cause = error instanceof Error ? error : new Error(`${error}`)
    const message = `call failed service="${this.service}": ${context}${cause.message}`
    reject(this.handler, new CallError(message, cause))
  }

  /** Makes an attempt at the call's current instance. */
  send(call: HttpCall): void {
    const { id, host, port } = call.target() as HttpTarget
    const addr = host.includes(':') ? `[${host}]:${port}` : `${host}:${port}`
    this.servedBy = { id, addr, attempts: this.servedBy.attempts + 1 }

    const isTls = `${this.request.origin}`.startsWith('https:')
    const name = this.service.toLowerCase()
    const request: DispatchOptions = {
      ...this.request,
      origin: `${isTls ? 'https' : 'http'}://${addr}`,
      headers: withHost(this.request, name),
      body: this.upload?.chunks() ?? null,
    }
    if (isTls) request.servername = name

    const attempt = new Attempt(this, call)
    try {
      this.base.dispatch(request, observed(this.handler, attempt))
      attempt.limitConnecting()
    } catch (thrown) {
      attempt.giveUp(thrown as Error)
    }
  }
}

function withHost(request: DispatchOptions, host: string): Record<string, string> {
  return header(request, 'host') === undefined ? { ...request.headers, host } : request.headers
}

class Attempt implements Observer {
  #isConnected = false
  #hasEnded = false
  #timer: NodeJS.Timeout | undefined
  /** Looks up a header of the response, once that has begun. */
  #header: ((name: string) => string | undefined) | undefined

  #lastEventAt = 0
  #wasPaused = false
  /** How long the response has waited for the caller to read it. */
  #pausedMs = 0
  #longestPauseMs = 0

  constructor(
    private readonly exchange: Exchange,
    private readonly call: HttpCall,
  ) {}

  limitConnecting(): void {
    if (this.#isConnected || this.#hasEnded) return
    this.#timer = setTimeout(() => {
      const error = new Error(`no connection within ${CONNECT_TIMEOUT_MS} ms`)
      // After a blocked event loop, timers run before the event of a connection that has long been there.
      setImmediate(() => {
        if (!this.#isConnected) this.giveUp(Object.assign(error, { code: 'UND_ERR_CONNECT_TIMEOUT' }))
      })
    }, CONNECT_TIMEOUT_MS).unref()
  }

  giveUp(error: Error): void {
    const shown = this.failed(error, false, false)
    if (shown) reject(this.exchange.handler, shown)
  }

  connected(): boolean {
    clearTimeout(this.#timer)
    this.#isConnected = true
    return !this.#hasEnded
  }

  responded(status: number, header: (name: string) => string | undefined): void {
    if (status < STATUS_FINAL_MIN) return
    this.#header = header
    this.#lastEventAt = performance.now()
    this.call.responded(status)
  }

  received(isPaused: boolean): void {
    const now = performance.now()
    const gap = now - this.#lastEventAt
    if (this.#wasPaused) this.#pausedMs += gap
    this.#longestPauseMs = Math.max(this.#longestPauseMs, gap)
    this.#lastEventAt = now
    this.#wasPaused = isPaused
  }

  completed(): void {
    this.#hasEnded = true
    this.call.finish()
    this.exchange.upload?.end()
  }

  failed(error: Error, isAborted: boolean, isPaused: boolean): Error | undefined {
    if (this.#hasEnded) return undefined
    this.#hasEnded = true
    clearTimeout(this.#timer)

    const { upload, signal, service } = this.exchange
    const failure = this.#classify(error, isAborted)
    const uploadMs = upload?.callerMs ?? 0
    if (this.#header) {
      const gap = performance.now() - this.#lastEventAt
      this.call.bodyFailed(failure, uploadMs + this.#pausedMs + (isPaused ? gap : 0), {
        hasLength: this.#header('content-length') !== undefined,
        contentType: this.#header('content-type') ?? '',
        pauseMs: gap,
        longestPauseMs: this.#longestPauseMs,
      })
    } else if (this.call.failed(failure, uploadMs, !signal?.aborted && (upload?.canResend ?? true))) {
      this.exchange.send(this.call)
      return undefined
    }
    upload?.end()
    return isAborted ? error : new CallError(this.call.describe(service, error.message || `${error}`), error)
  }

  #classify(error: Coded, isAborted: boolean): Failure {
    if (isAborted) {
      // `AbortSignal.timeout` sets this name, and axios this code.
      const reason = this.exchange.signal?.reason as Coded | undefined
      return reason?.name === 'TimeoutError' || reason?.code === 'ETIMEDOUT' ? 'timeout' : 'caller'
    }
    if (CALLER_CODES.has(error.code ?? '')) return 'caller'
    if (TIMEOUT_CODES.has(error.code ?? '')) return 'timeout'
    return this.#isConnected ? 'broken' : 'unsent'
  }
}
