/** @internal Builds keys and events from the buffers of `native/packed.rs`, which describes their format. */

import { withJson } from './json.js'
import type { KeyValue, WatchBatch, WatchEvent } from './kv.js'

const IS_DELETE = 1
const HAS_PREV = 2
const NO_BYTES = new DataView<ArrayBufferLike>(new ArrayBuffer(0))

const ITERATE_EVENTS: PropertyDescriptor = {
  value(this: WatchBatch) {
    return this.events.values()
  },
}

/** @internal A position in a list of chunks. */
export class Unpacker {
  readonly #chunks: Buffer[]
  #nextChunk = 0
  #view = NO_BYTES
  #buffer = NO_BYTES.buffer
  #start = 0
  #length = 0
  #at = 0

  constructor(chunks: Buffer[]) {
    this.#chunks = chunks
  }

  get isDone(): boolean {
    return this.#at === this.#length && this.#nextChunk === this.#chunks.length
  }

  /** Moves past a number, and returns its offset in `#view`. */
  #skip(bytes: number): number {
    if (this.#at === this.#length) {
      const chunk = this.#chunks[this.#nextChunk++]
      if (chunk === undefined) throw new RangeError('response of the native layer is truncated')
      this.#buffer = chunk.buffer
      this.#start = chunk.byteOffset
      this.#length = chunk.length
      this.#view = new DataView(this.#buffer, this.#start, this.#length)
      this.#at = 0
    }
    const at = this.#at
    this.#at += bytes
    return at
  }

  #int64(): bigint {
    const at = this.#skip(8)
    return this.#view.getBigInt64(at, true)
  }

  #uint32(): number {
    const at = this.#skip(4)
    return this.#view.getUint32(at, true)
  }

  #uint8(): number {
    const at = this.#skip(1)
    return this.#view.getUint8(at)
  }

  #bytes(length: number): Buffer {
    const bytes = Buffer.from(this.#buffer, this.#start + this.#at, length)
    this.#at += length
    return bytes
  }

  keyValue(): KeyValue {
    const createRevision = this.#int64()
    const modRevision = this.#int64()
    const version = this.#int64()
    const lease = this.#int64()
    const keyLength = this.#uint32()
    const valueLength = this.#uint32()
    const key = this.#bytes(keyLength)
    const value = this.#bytes(valueLength)
    return withJson({ key, value, createRevision, modRevision, version, lease })
  }

  batch(): WatchBatch {
    const revision = this.#int64()
    const events: WatchEvent[] = []
    for (let left = this.#uint32(); left > 0; left--) {
      const flags = this.#uint8()
      const kv = this.keyValue()
      const prev = flags & HAS_PREV ? this.keyValue() : undefined
      events.push({ type: flags & IS_DELETE ? 'delete' : 'put', kv, prev })
    }
    return Object.defineProperty({ revision, events }, Symbol.iterator, ITERATE_EVENTS) as WatchBatch
  }
}

/** @internal */
export function keyValues(chunks: Buffer[]): KeyValue[] {
  const unpacker = new Unpacker(chunks)
  const kvs: KeyValue[] = []
  while (!unpacker.isDone) kvs.push(unpacker.keyValue())
  return withJson(kvs)
}

/** @internal */
export function firstKeyValue(chunks: Buffer[]): KeyValue | undefined {
  return chunks.length === 0 ? undefined : new Unpacker(chunks).keyValue()
}
