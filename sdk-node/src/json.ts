/** @internal JSON with exact integers: a parser, and the JSON form of results. */

import { isUtf8 } from 'node:buffer'

// Matches the start of an integer that may be too large for a `number`. A false match inside a string is harmless: it
// only triggers the slow path.
const LONG = /(?:^|[\s:,[-])\d{16}/
// Matches a quote (plus the following colon, if it ends a key), an escape sequence such as `\"`, or a number.
const TOKEN = /"(\s*:)?|\\.|-?\d[\d.eE+-]*/g
const INTEGER = /^-?\d+$/

/** @internal Like `JSON.parse`, but integers that a `number` cannot represent exactly become a `bigint`. */
export function parseJson(text: string): unknown {
  if (!LONG.test(text)) return JSON.parse(text)
  // Before Node 21, a reviver does not receive the text of a number. So large integers are rewritten as strings, and
  // every string value gets a suffix that records its original type: `i` for an integer, `s` for a string.
  let inString = false
  const marked = text.replace(TOKEN, (token: string, colon: string | undefined) => {
    if (token.startsWith('"')) {
      inString = !inString
      return inString || colon !== undefined ? token : 's"'
    }
    const unsafe = !inString && INTEGER.test(token) && !Number.isSafeInteger(Number(token))
    return unsafe ? `"${token}i"` : token
  })
  return JSON.parse(marked, (_key, value: unknown) => {
    if (typeof value !== 'string') return value
    const plain = value.slice(0, -1)
    return value.endsWith('i') ? BigInt(plain) : plain
  })
}

function isData(value: unknown): value is object {
  if (typeof value !== 'object' || value === null) return false
  return Array.isArray(value) || Object.getPrototypeOf(value) === Object.prototype
}

/** Ids have 64 bits, so they become decimal strings, as in the JSON of etcd. */
function toJson(value: unknown): unknown {
  if (typeof value === 'bigint') return value.toString()
  if (Buffer.isBuffer(value)) return isUtf8(value) ? value.toString() : value
  if (Array.isArray(value)) return value.map(toJson)
  if (!isData(value)) return value
  return Object.fromEntries(Object.entries(value).map(([name, field]) => [name, toJson(field)]))
}

const TO_JSON: PropertyDescriptor = {
  value() {
    return toJson(this)
  },
  configurable: true,
}

/** @internal Gives a result a hidden `toJSON`, because `JSON.stringify` throws on a `bigint`. */
export function withJson<T>(result: T): T {
  return isData(result) ? Object.defineProperty(result, 'toJSON', TO_JSON) : result
}

/** @internal The same for a result of the native layer and for all its parts. */
export function allWithJson<T>(result: T): T {
  if (isData(result)) for (const part of Object.values(result)) allWithJson(part)
  return withJson(result)
}
