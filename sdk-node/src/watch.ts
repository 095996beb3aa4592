/** @internal Takes the batches of a watch from the native layer many at a time. */

import type * as native from '../native.cjs'
import { Unpacker } from './packed.js'
import type { NativeStream } from './stream.js'

/** Taken batches no longer count towards the watch's buffer. More would save next to no time. */
const BATCHES_MAX = 64

/** @internal Its item is an unpacker that stands before a batch, which the caller must read. */
export class WatchBatches implements NativeStream<Unpacker> {
  readonly #native: native.WatchStream
  #taken = new Unpacker([])
  /** The error that follows the taken batches. */
  #error: string | undefined
  /** Number of pending waits. They don't notice taken batches, so none may be left over meanwhile. */
  #waits = 0

  constructor(stream: native.WatchStream) {
    this.#native = stream
  }

  async ready(cancel?: number | undefined | null): Promise<void> {
    this.#waits++
    try {
      await this.#native.ready(cancel)
    } finally {
      this.#waits--
    }
  }

  readyWeak(callback: () => void): void {
    this.#native.readyWeak(() => {
      this.#waits--
      callback()
    })
    this.#waits++
  }

  take(): Unpacker | undefined {
    if (this.#taken.isDone && this.#error === undefined) {
      const { chunks, error } = this.#native.takeBatches(this.#waits > 0 ? 1 : BATCHES_MAX)
      this.#taken = new Unpacker(chunks)
      this.#error = error ?? undefined
    }
    if (!this.#taken.isDone) return this.#taken

    const error = this.#error
    this.#error = undefined
    if (error !== undefined) throw new Error(error)
    return undefined
  }

  done(): boolean {
    return this.#taken.isDone && this.#error === undefined && this.#native.done()
  }

  stop(): void {
    this.#taken = new Unpacker([])
    this.#error = undefined
    this.#native.stop()
  }
}
