/** Streams: async iterators whose reads can be cancelled without losing an event. */

import { atOnce, type CallOptions, call, onAbort } from './call.js'
import * as check from './check.js'
import { ClosedError, translated } from './errors.js'
import { withJson } from './json.js'

/** Options of a stream. */
export interface StreamOptions extends CallOptions {
  /** Whether a pending read keeps the process alive, as for timers and sockets; `true` by default. */
  ref?: boolean | undefined
}

/** @internal */
export interface NativeStream<T> {
  ready(cancel?: number | undefined | null): Promise<void>
  readyWeak(callback: () => void): void
  take(): T | null | undefined
  done(): boolean
  stop(): void
}

/**
 * A stream of events. `for await` reads it, and `break` closes it. To read with a timeout, pass a signal to
 * {@link Stream.read} or {@link Stream.next}. Each event goes to one call, and an aborted call takes none.
 */
export class Stream<T> implements AsyncIterableIterator<T>, AsyncDisposable {
  readonly #native: NativeStream<unknown>
  readonly #map: (item: never) => T
  readonly #signal: AbortSignal | undefined
  readonly #ref: boolean
  readonly #abort: () => void
  #turn: Promise<unknown> = Promise.resolve()
  /** Number of reads that run or wait for their turn. */
  #reads = 0

  /** @internal */
  constructor(native: NativeStream<unknown>, map: (item: never) => T, options?: StreamOptions) {
    this.#native = native
    this.#map = map
    this.#signal = options?.signal
    this.#ref = options?.ref ?? true
    check.truth('ref', this.#ref)
    this.#abort = () => native.stop()
    if (this.#signal !== undefined) onAbort(this.#signal, this.#abort)
  }

  /** Returns the next event; `undefined` at the end. If the signal aborts the call, no event is lost. */
  read(options?: CallOptions): Promise<T | undefined> {
    // Concurrent reads run one after the other, so that each gets its event in order.
    return new Promise((resolve, reject) => {
      const signal = options?.signal
      const abort = () => reject(signal?.reason)
      signal?.throwIfAborted()
      if (signal !== undefined) onAbort(signal, abort)
      this.#reads++
      this.#turn = this.#turn.then(() => {
        // From here on, `#read` handles the signal, so that an event that it has taken is not lost.
        signal?.removeEventListener('abort', abort)
        return this.#read(options)
          .finally(() => this.#reads--)
          .then(resolve, reject)
      })
    })
  }

  /** Returns an event that was already received; `undefined` if there is none. Does not wait. */
  tryRead(): T | undefined {
    try {
      const item = atOnce(() => this.#native.take())
      return item == null ? undefined : withJson(this.#map(item as never))
    } catch (thrown) {
      this.close()
      // The program has closed the client, which ends its streams.
      if (thrown instanceof ClosedError) return undefined
      throw thrown
    }
  }

  async #read(options?: CallOptions): Promise<T | undefined> {
    for (;;) {
      options?.signal?.throwIfAborted()
      this.#signal?.throwIfAborted()
      const item = this.tryRead()
      if (item !== undefined) return item
      if (this.#native.done()) {
        this.#signal?.throwIfAborted()
        return undefined
      }
      await this.#ready(options)
    }
  }

  async #ready(options?: CallOptions): Promise<void> {
    if (this.#ref) return call(options, (cancel) => this.#native.ready(cancel))
    const signal = options?.signal
    let abort = () => {}
    try {
      await new Promise<void>((resolve, reject) => {
        abort = () => reject(signal?.reason)
        if (signal !== undefined) onAbort(signal, abort)
        this.#native.readyWeak(resolve)
      })
    } catch (thrown) {
      throw translated(thrown)
    } finally {
      signal?.removeEventListener('abort', abort)
    }
  }

  /**
   * The iterator form of {@link Stream.read}, used by `for await`. A call that loses a `Promise.race` goes on and takes
   * the next event, so limit it with a signal instead: `next({ signal: AbortSignal.timeout(1000) })`.
   */
  async next(options?: CallOptions): Promise<IteratorResult<T, undefined>> {
    check.known('options of next', options, ['signal'])
    // Waiting for its turn would cost a backlog of events more than all other work.
    const isFirstInLine = options === undefined && this.#reads === 0 && !this.#signal?.aborted
    const received = isFirstInLine ? this.tryRead() : undefined
    const value = received === undefined ? await this.read(options) : received
    return value === undefined ? { done: true, value: undefined } : { done: false, value }
  }

  /** Closes the stream. Called by `break` in `for await`. */
  async return(): Promise<IteratorResult<T, undefined>> {
    this.close()
    return { done: true, value: undefined }
  }

  /** Closes the stream, which also ends a pending read. */
  close(): void {
    this.#signal?.removeEventListener('abort', this.#abort)
    this.#native.stop()
  }

  [Symbol.asyncIterator](): this {
    return this
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.close()
  }
}

/** @internal Opens a stream. If the signal was aborted meanwhile, the stream is closed again. */
export async function opened<N extends NativeStream<unknown>, T>(
  options: StreamOptions | undefined,
  open: (cancel: number | undefined) => Promise<N>,
  map: (item: never) => T,
): Promise<Stream<T>> {
  const native = await call(options, open)
  const stream = new Stream(native, map, options)
  if (options?.signal?.aborted) {
    stream.close()
    throw options.signal.reason
  }
  return stream
}
