/** The log of all clients of this process. */

import { inspect } from 'node:util'
import { onLog } from '../native.cjs'
import { errorOf, FolkmootError } from './errors.js'

/** The fields of a log record, such as the `name` of a recipe. */
export interface LogFields {
  /** The cause: a `FolkmootError`, or the error that the application's own code has thrown. */
  err?: Error
  [field: string]: unknown
}

/** Receives log records. `console` and pino fit as they are. */
export interface Logger {
  info(fields: LogFields, message: string): unknown
  warn(fields: LogFields, message: string): unknown
  error(fields: LogFields, message: string): unknown
}

interface LogRecord {
  level: keyof Logger
  message: string
  fields: LogFields
  /** The message with its fields, for a process warning. */
  line: string
  /** The stack of the application's own error, for a process warning. */
  detail?: string | undefined
}

/** A record of the native layer. `error` is the JSON text of an error of the client. */
type NativeRecord = LogRecord & { error: string | null }

const LEVELS = ['info', 'warn', 'error'] as const
/** Most errors of work that wait for their log record. */
const THROWN_MAX = 64

let logger: Logger | undefined
/** The logger of the application's framework, which applies unless one was set. */
let frameworkLogger: Logger | undefined
/** The latest errors of work, by the text that the native layer has received for them. */
const thrownByText = new Map<string, Error>()

/** @internal Validates the option `logger`. */
export function checkLogger(given: Logger): Logger {
  const missing = LEVELS.find((level) => typeof given?.[level] !== 'function')
  if (missing) throw new TypeError(`logger must have the methods info, warn and error; ${missing} is missing`)
  return given
}

/** @internal Passes all further records to this logger. */
export function useLogger(given: Logger): void {
  logger = given
}

/** @internal Passes all further records to this logger, unless the application sets one. */
export function useFrameworkLogger(given: Logger): void {
  frameworkLogger = given
}

/** @internal Keeps an error of work, so that the record in which the native layer logs `text` carries the object. */
export function rememberThrown(text: string, thrown: unknown): string {
  if (!(thrown instanceof Error)) return text
  thrownByText.delete(text)
  thrownByText.set(text, thrown)
  const [oldest = text] = thrownByText.keys()
  if (thrownByText.size > THROWN_MAX) thrownByText.delete(oldest)
  return text
}

/** @internal Logs a step of the application, if there is a logger. */
export function info(message: string, fields: LogFields): void {
  write({ level: 'info', message, fields, line: message })
}

/** @internal Logs a warning. `code` is that of the process warning, if there is no logger. */
export function warn(
  message: string,
  fields: Record<string, string>,
  cause?: Error | string,
  code?: string,
): void {
  const line = lineOf(message, fields)
  if (cause === undefined) {
    write({ level: 'warn', message, fields, line }, code)
    return
  }

  const err = cause instanceof Error ? cause : new Error(cause)
  // The stack of the application's own error shows where to look.
  const shown = err === cause && !(err instanceof FolkmootError) ? inspect(err) : err.message
  write({ level: 'warn', message, fields: { ...fields, err }, line: `${line}: ${shown}` }, code)
}

/** @internal Logs an error. */
export function error(message: string, fields: Record<string, string>): void {
  write({ level: 'error', message, fields, line: lineOf(message, fields) })
}

function lineOf(message: string, fields: Record<string, string>): string {
  const values = Object.entries(fields).map(([name, value]) => ` ${name}=${value}`)
  return message + values.join('')
}

function write({ level, message, fields, line, detail }: LogRecord, code = 'FOLKMOOT'): void {
  const emit = (text: string) => process.emitWarning(text, { type: 'FolkmootWarning', code, detail })
  const receiver = logger ?? frameworkLogger
  if (receiver === undefined) {
    if (level !== 'info') emit(line)
    return
  }

  // A broken logger must neither end the process nor swallow the record.
  const send = async (to: Logger) => to[level](fields, message)
  send(receiver).catch((thrown) => emit(`${line}; the logger failed: ${inspect(thrown)}`))
}

onLog((json) => {
  const record = JSON.parse(json) as NativeRecord
  const { error: text, ...fields } = record.fields
  const thrown = typeof text === 'string' ? thrownByText.get(text) : undefined
  if (record.error !== null) fields.err = errorOf(record.error)
  else if (typeof text === 'string') fields.err = thrown ?? new Error(text)
  write({ ...record, fields, detail: thrown?.stack })
})
