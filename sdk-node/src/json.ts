/** @internal JSON parser with exact integers. */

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
