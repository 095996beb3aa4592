/** The views of a value. An edit uses only the text or the hex digits, which both keep every byte. */

import { binary } from './format'

export type Language = 'json' | 'yaml' | 'text'
export type View = 'Kubernetes' | 'JSON' | 'YAML' | 'Text' | 'Hex'

/** Larger documents stay as they are stored, because converting them would block the page. */
const CONVERTED_LENGTH_MAX = 300_000
const INDENT_MAX = 32

export const fromBase64 = (text: string) => Uint8Array.from(atob(text), (c) => c.charCodeAt(0))
export const toBase64 = (bytes: Uint8Array) => btoa(binary(bytes))

/** Returns undefined for binary data. */
export function toText(bytes: Uint8Array): string | undefined {
  try {
    const text = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(bytes)
    return /[\0-\x08\x0e-\x1a]/.test(text) ? undefined : text
  } catch {
    return undefined
  }
}

const DIGITS = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, '0'))

/** Returns 16 bytes a line; a dump also has offsets and characters. */
export function toHex(bytes: Uint8Array, isDump = false): string {
  const lines = []
  for (let at = 0; at < bytes.length; at += 16) {
    const part = bytes.subarray(at, at + 16)
    const digits = Array.from(part, (byte) => DIGITS[byte]).join(' ')
    lines.push(
      isDump
        ? `${at.toString(16).padStart(6, '0')}  ${digits.padEnd(47)}  ${binary(part).replace(/[^ -~]/g, '.')}`
        : digits,
    )
  }
  return lines.join('\n')
}

export function fromHex(text: string): Uint8Array {
  const digits = text.replace(/\s/g, '')
  if (digits.length % 2 || /[^\da-f]/i.test(digits))
    throw new Error('write each byte as two hexadecimal digits, such as 00 ff')
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16))
}

function isJson(text: string): boolean {
  try {
    return /^\s*[[{]/.test(text) && !!JSON.parse(text)
  } catch {
    return false
  }
}

/** Indents valid JSON. `JSON.stringify` would round large numbers, and drop duplicate names. */
export function indent(json: string): string {
  let depth = 0
  const line = (step: number) => '\n' + '  '.repeat(Math.min(INDENT_MAX, (depth += step)))
  return json.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    if (token === '{' || token === '[') return token + line(1)
    if (token === '}' || token === ']') return line(-1) + token
    return token === ',' ? token + line(0) : token === ':' ? ': ' : token.trim()
  })
}

export const languageOf = (name: string): Language =>
  /json$/i.test(name) ? 'json' : /(ya?ml|^Kubernetes)$/i.test(name) ? 'yaml' : 'text'

/** Returns the views that fit a value, the best one first. */
export function viewsOf(key: string, bytes: Uint8Array): [View, ...View[]] {
  if (/^k8s(\0|:enc:)/.test(binary(bytes.subarray(0, 8)))) return ['Kubernetes', 'Hex']
  const text = toText(bytes)
  if (text === undefined) return ['Hex', 'Text']
  if (isJson(text)) return ['JSON', 'YAML', 'Text', 'Hex']
  return languageOf(key) === 'yaml' || /^[\w-]+:\s/m.test(text.slice(0, 1000))
    ? ['YAML', 'Text', 'Hex']
    : ['Text', 'Hex']
}

export async function render(bytes: Uint8Array, view: View = viewsOf('', bytes)[0]): Promise<string> {
  if (view === 'Hex') return toHex(bytes, true)
  const text = new TextDecoder('utf-8', { ignoreBOM: true }).decode(bytes)
  try {
    if (view === 'Kubernetes') return (await import('./kubernetes')).toYaml(bytes)
    if (view === 'Text' || !isJson(text)) return text
    if (view === 'JSON' || text.length > CONVERTED_LENGTH_MAX) return indent(text)
    const { parse, stringify } = await import('yaml')
    return stringify(parse(text, { intAsBigInt: true, uniqueKeys: false }), { lineWidth: 0 })
  } catch (error) {
    return `# The value cannot be shown as ${view}: ${error instanceof Error ? error.message : error}`
  }
}
