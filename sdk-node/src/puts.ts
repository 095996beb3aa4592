/** @internal Puts without options. Their responses arrive in batches. */

import * as native from '../native.cjs'
import { atOnce } from './call.js'
import { errorOf } from './errors.js'
import { withJson } from './json.js'
import type { PutResult } from './kv.js'
import { inTrace } from './tracing.js'

interface Waiter {
  resolve(answer: PutResult): void
  /** Receives the JSON text of an error. The caller creates the error, so that its stack trace is useful. */
  reject(text: string): void
}

/** The longest possible interval of a timer, in milliseconds. */
const FOR_EVER = 2 ** 31 - 1

const waiting = new Map<number, Waiter>()
let last = 0
let puts: native.Puts | undefined
/** A timer that keeps the process alive while puts are pending. */
let alive: NodeJS.Timeout | undefined

function settle(): void {
  const done = (puts as native.Puts).take()
  const numbers = done.headers
  done.puts.forEach((number, at) => {
    const header = {
      clusterId: numbers[4 * at] as bigint,
      memberId: numbers[4 * at + 1] as bigint,
      revision: numbers[4 * at + 2] as bigint,
      raftTerm: numbers[4 * at + 3] as bigint,
    }
    waiting.get(number)?.resolve({ header: withJson(header), prev: undefined })
    waiting.delete(number)
  })
  done.failed.forEach((number, at) => {
    waiting.get(number)?.reject(done.errors[at] as string)
    waiting.delete(number)
  })
  if (waiting.size === 0) alive?.unref()
}

/** @internal */
export async function put(client: native.Client, key: Buffer, value: Buffer): Promise<PutResult> {
  try {
    return await begin(client, key, value)
  } catch (thrown) {
    throw typeof thrown === 'string' ? errorOf(thrown) : thrown
  }
}

function begin(client: native.Client, key: Buffer, value: Buffer): Promise<PutResult> {
  return new Promise((resolve, reject) => {
    puts ??= new native.Puts(settle)
    const port = puts
    alive ??= setInterval(() => {}, FOR_EVER).unref()
    // Request numbers wrap around at 32 bits, so the next one may still be in use.
    do last = (last + 1) >>> 0
    while (waiting.has(last))
    atOnce(() => inTrace(() => port.begin(client, last, key, value)))
    if (waiting.size === 0) alive.ref()
    waiting.set(last, { resolve, reject })
  })
}
