/** Numbers, times, keys and commands as text, and the tones in which they appear. */

import type { Key } from './api'

export type Tone = 'ok' | 'warn' | 'bad' | 'idle'
export type Trouble = 'warn' | 'bad' | undefined
export type Tile = [title: string, value: string, note: string, options?: { href?: string; tone?: Trouble }]

/** Returns the worst tone that applies. */
export function trouble({ bad = false, warn = false }): Trouble {
  if (bad) return 'bad'
  return warn ? 'warn' : undefined
}

export const number = (value: number) => value.toLocaleString('en', { maximumFractionDigits: value < 10 ? 1 : 0 })

export const count = (value: number, noun: string) => `${number(value)} ${noun}${value === 1 ? '' : 's'}`

export function size(bytes: number): string {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(1, bytes)) / 3))
  return `${number(bytes / 1000 ** power)} ${['B', 'kB', 'MB', 'GB', 'TB'][power]}`
}

export function duration(ms: number): string {
  const units = [
    [86_400_000, 'd'],
    [3_600_000, 'h'],
    [60_000, 'min'],
    [1000, 's'],
  ] as const
  const unit = units.find(([length]) => ms >= length)
  return unit ? `${Math.floor(ms / unit[0])} ${unit[1]}` : `${Math.round(ms)} ms`
}

export const age = (ms: number) => (ms < 1000 ? 'just now' : `${duration(ms)} ago`)

const TIME = new Intl.DateTimeFormat('en-GB', { timeStyle: 'medium' })
const DAY = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short' })

/** Returns a local time, with its day unless that is today. */
export function clock(ms: number, now: number): string {
  const date = new Date(ms)
  // Clients write these times, and a formatter throws on one that is out of range.
  if (Number.isNaN(date.getTime())) return 'invalid time'
  const isToday = date.toDateString() === new Date(now).toDateString()
  return isToday ? TIME.format(date) : `${DAY.format(date)} ${TIME.format(date)}`
}

export const capital = (text: string) => text.charAt(0).toUpperCase() + text.slice(1)

/** Returns whether one of the texts contains the filter, in any case. */
export const matches = (filter: string, ...texts: string[]) =>
  texts.join('\n').toLowerCase().includes(filter.trim().toLowerCase())

/** Returns a string with one character for each byte. */
export function binary(bytes: Uint8Array): string {
  let text = ''
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192))
  return text
}

export const toKey = (text: string): Key => text.replaceAll('\\', '\\\\')

/** Returns the bytes of a key as a string that sorts as the store does. */
export function keyBytes(key: Key): string {
  const unescape = (_: string, hex?: string) => (hex ? String.fromCharCode(parseInt(hex, 16)) : '\\')
  return binary(new TextEncoder().encode(key)).replace(/\\\\|\\x([\da-fA-F]{2})/g, unescape)
}

/** Quotes a word for bash and zsh. Names come from clients, and the user pastes them into a shell. */
function quote(key: Key): string {
  if (/^[\w./:@%+,-][\w./:@%+,=-]*$/.test(key)) return key
  if (!/['\\\p{C}]/u.test(key)) return `'${key}'`
  return `$'${keyBytes(key).replace(/[^ -~]|['\\!]/g, (c) => `\\x${c.charCodeAt(0).toString(16).padStart(2, '0')}`)}'`
}

/**
 * A template for commands, which quotes each value. A key is passed as `{ key }`. The result has a zero byte if no
 * command can be shown: a shell would end the value at its zero byte, or the program would read it as an option.
 */
export function sh(parts: TemplateStringsArray, ...values: (string | number | { key: Key })[]): string {
  const words = values.map((value, index) => {
    const key = typeof value === 'object' ? value.key : toKey(String(value))
    return keyBytes(key).includes('\0') || (key.startsWith('-') && !parts[index]?.endsWith(' -- ')) ? '\0' : quote(key)
  })
  return String.raw({ raw: parts }, ...words)
}
