/** Typed configuration. It keeps the last valid value, and reports when that may be stale. */

import * as native from '../native.cjs'
import { atOnce, type CallOptions, call, kind } from './call.js'
import type { Bytes, Int64 } from './check.js'
import * as check from './check.js'
import { errorOf, type FolkmootError } from './errors.js'
import { allWithJson, parseJson, withJson } from './json.js'
import { warn } from './log.js'
import { isStandard, jsonSchemaOf, type Parser, parseFunction, reportedSchema } from './model.js'
import type { ItemChange, ReaderStatus, Release } from './status.js'
import { Stream, type StreamOptions } from './stream.js'

/** Options of a typed configuration. */
export interface ConfigOptions<T> extends CallOptions {
  /** Other namespaces whose items serve as defaults. Earlier ones take precedence. */
  extends?: string[] | undefined
  /** Profiles that select the documents of YAML and properties items, as in Spring. */
  profiles?: string[] | undefined
  /** Directory for the last valid configuration, which is used if the store is unreachable at the start. */
  cacheDir?: string | undefined
  /** File with the private keys that decrypt secrets; `FOLKMOOT_AGE_KEY_FILE` by default. */
  ageKeyFile?: string | undefined
  /** Time to wait for the store before the cache is used, in milliseconds; 5000 by default. */
  initialTimeoutMs?: number | undefined
  /**
   * Changes are batched until none has arrived for this many milliseconds. By default it is 50, and a release that
   * follows a quiet period arrives at once.
   */
  debounceMs?: number | undefined
  /** Id in reports and in rollouts to a percentage; the client's instance id by default. */
  id?: string | undefined
  /** Labels by which a rollout can select this reader. */
  labels?: Record<string, string> | undefined
  /**
   * Receives the running configuration (`undefined` at first) and a new one. It throws or returns `false` to
   * reject the new one. Its timeout is 5 s.
   */
  validate?: ((old: T | undefined, candidate: T) => unknown) | undefined
  /**
   * Puts each valid configuration into effect, and the first one before `typed` resolves. A promise is awaited.
   * An error rejects the release, and the callback then receives the last accepted configuration again.
   */
  onChange?: ((old: T | undefined, value: T) => unknown) | undefined
}

/** Source of a configuration: the store, the disk cache, or the stable release. */
export type ConfigSource = 'live' | 'disk-cache' | 'fallback'

/** An event of a configuration. */
export type ConfigEvent<T> =
  | {
      type: 'changed'
      /** The new configuration. */
      value: T
      /** The configuration that this stream delivered before; `undefined` in the first event. */
      old: T | undefined
      /** Paths of the changed values. */
      changedPaths: string[]
      revision: bigint
      source: ConfigSource
    }
  | {
      /** The configuration does not parse, or was rejected by the validator. The last valid one remains. */
      type: 'rejected'
      revision: bigint
      error: FolkmootError
    }
  /** The store is unreachable. The configuration remains, and may be stale. */
  | { type: 'stale' }
  /** The store is reachable again. */
  | { type: 'fresh' }

/** The text of an item, or a value that is written as JSON. The path of an object must end with `.json`. */
export type ItemValue = Bytes | number | boolean | object

function itemOf(path: string, value: unknown): Buffer {
  if (typeof value === 'string' || value instanceof Uint8Array || value == null)
    return check.bytes(`items.${path}`, value)
  // As a plain item, a tiny number would be read as a text.
  const isTiny = typeof value === 'number' && value !== 0 && Math.abs(value) < 1e-4
  if ((typeof value === 'object' || isTiny) && !path.endsWith('.json')) {
    throw new TypeError(`the path of this value must end with .json; got ${path}`)
  }
  // `JSON.stringify` would write other values as `null` or `{}`, round them, or leave them out.
  function exact(this: Record<string, unknown>, key: string, one: unknown) {
    const isExact =
      typeof one === 'number'
        ? Math.abs(one) <= Number.MAX_SAFE_INTEGER
        : ['string', 'boolean', 'an array', 'an object', 'Object'].includes(kind(one))
    if (isExact || this[key] === null || (one === undefined && !Array.isArray(this))) return one
    throw new TypeError(`JSON cannot hold this ${kind(this[key])}, publish a text path=${path} field=${key}`)
  }
  return Buffer.from(JSON.stringify(value, exact))
}

function labelsOf(labels: unknown = {}): Record<string, string> {
  const pairs = Object.entries(check.record('labels', labels))
  return Object.fromEntries(pairs.map(([name, value]) => [name, check.text(`labels.${name}`, value)]))
}

function schemaText(schema: unknown): string | undefined {
  if (schema === null || typeof schema === 'string') return schema ?? undefined
  if (kind(schema) === 'Object' && !Object.keys(schema as object).includes('~standard'))
    return JSON.stringify(schema)
  const text = jsonSchemaOf(schema)
  if (text) return text
  throw new TypeError(`schema must be JSON Schema, or a model of zod 4.2 or newer; got ${kind(schema)}`)
}

/** Whether a name is that of an item, or the dotted path of a value. */
export type NameKind = 'item' | 'path'

/** Options that decide what an ambiguous name addresses. */
export interface LookupOptions extends CallOptions {
  /** Chooses if a name is both an item and a path. */
  kind?: NameKind | undefined
  /** Chooses a document by its `on-profile`; an empty text chooses the one without. */
  profile?: string | undefined
}

function lookupOf(options: LookupOptions | undefined) {
  return [
    check.maybe(options?.kind, (name) => check.oneOf('kind', name, ['item', 'path'])),
    check.maybe(options?.profile, (profile) => check.text('profile', profile)),
  ] as const
}

/** Options of a publication. */
export interface PublishOptions extends LookupOptions {
  /** Revision of `items()` after which no item may have changed. */
  basedOn?: Int64 | undefined
  /** Description of the release in the history. */
  message?: string | undefined
  /** Removes all other items. */
  replace?: boolean | undefined
  /** Publishes only to the readers with these labels, until `promote` or `abort`. */
  labels?: Record<string, string> | undefined
  /** Publishes only to this percentage of the readers, until `promote` or `abort`. */
  percent?: number | undefined
  /** Number of releases that the namespace keeps from now on; 100 at first. */
  keep?: number | undefined
}

/** A configuration item, as stored. */
export interface ConfigItem {
  path: string
  value: Buffer
}

/** The configuration items of a namespace, which any client of the store can change. */
export class Config {
  readonly #native: native.Config

  /** @internal */
  constructor(config: native.Config) {
    this.#native = config
  }

  /** Returns an item as stored, or the value at a dotted path; `undefined` if it does not exist. */
  async get(path: string, options?: LookupOptions): Promise<Buffer | undefined> {
    check.known('options of get', options, ['kind', 'profile', 'signal'])
    const args = [check.text('path', path), ...lookupOf(options)] as const
    return (await call(options, (cancel) => this.#native.get(...args, cancel))) ?? undefined
  }
  /** Returns all items, and the revision at which they were read. */
  async items(options?: CallOptions): Promise<{ items: ConfigItem[]; revision: bigint }> {
    const { items, revision } = await call(options, (cancel) => this.#native.items(cancel))
    return allWithJson({
      items: items.map(({ path, value }) => ({ path, value: value ?? Buffer.alloc(0) })),
      revision,
    })
  }
  /** Sets an item or the value at a dotted path such as `db.pool_size`, and returns the revision. */
  set(path: string, value: ItemValue, options?: PublishOptions): Promise<bigint> {
    return this.publish({ [check.text('path', path)]: itemOf(path, value) }, options)
  }
  /**
   * Changes several items in one transaction, and returns the revision. `null` deletes an item. Rejects with
   * `CONFLICT` if one of the items was changed after the revision `basedOn`. A dotted path changes that value
   * in the file that holds it.
   */
  async publish(items: Record<string, ItemValue | null>, options?: PublishOptions): Promise<bigint> {
    check.known('options of publish', options, [
      'basedOn',
      'message',
      'replace',
      'labels',
      'percent',
      'keep',
      'kind',
      'profile',
      'signal',
    ])
    const changes = Object.entries(check.record('items', items)).map(([path, value]) => ({
      path,
      value: value === null ? undefined : itemOf(path, value),
    }))
    const settings: native.PublishOptions = {
      basedOn: check.maybe(options?.basedOn, (revision) => check.int64('basedOn', revision)),
      message: check.text('message', options?.message ?? ''),
      replace: check.truth('replace', options?.replace ?? false),
      labels: labelsOf(options?.labels),
      percent: check.maybe(options?.percent, (percent) => check.whole('percent', percent, 1, 100)),
      keep: check.maybe(options?.keep, (keep) => check.whole('keep', keep, 2, 1000)),
    }
    const lookup = lookupOf(options)
    return call(options, (cancel) => this.#native.publish(changes, settings, ...lookup, cancel))
  }
  /** Returns the kept releases, newest first. */
  async history(options?: CallOptions): Promise<Release[]> {
    return call(options, (cancel) => this.#native.history(cancel))
  }
  /**
   * Returns the items that differ between two releases. By default, these are the changes of the newest one,
   * without secrets.
   */
  async diff(
    options?: CallOptions & {
      before?: number | undefined
      after?: number | undefined
      showSecrets?: boolean | undefined
    },
  ): Promise<ItemChange[]> {
    check.known('options of diff', options, ['before', 'after', 'showSecrets', 'signal'])
    const args = [
      check.maybe(options?.before, (number) => check.whole('before', number, 0, 2 ** 32)),
      check.maybe(options?.after, (number) => check.whole('after', number, 0, 2 ** 32)),
      check.truth('showSecrets', options?.showSecrets ?? false),
    ] as const
    return call(options, (cancel) => this.#native.diff(...args, cancel))
  }
  /**
   * Publishes the items of the release `to` again. By default, this aborts the rollout, or else takes the
   * last change back.
   */
  async rollback(
    options?: CallOptions & { to?: number | undefined; message?: string | undefined },
  ): Promise<Release> {
    check.known('options of rollback', options, ['to', 'message', 'signal'])
    const args = [
      check.maybe(options?.to, (number) => check.whole('to', number, 0, 2 ** 32)),
      check.text('message', options?.message ?? ''),
    ] as const
    return call(options, (cancel) => this.#native.rollback(...args, cancel))
  }
  /** Publishes the values of the rollout to all readers. */
  async promote(options?: CallOptions & { message?: string | undefined }): Promise<Release> {
    check.known('options of promote', options, ['message', 'signal'])
    const checked = check.text('message', options?.message ?? '')
    return call(options, (cancel) => this.#native.promote(checked, cancel))
  }
  /** Ends the rollout. Its readers return to the items of all others. */
  async abort(options?: CallOptions & { message?: string | undefined }): Promise<Release> {
    check.known('options of abort', options, ['message', 'signal'])
    const checked = check.text('message', options?.message ?? '')
    return call(options, (cancel) => this.#native.abort(checked, cancel))
  }
  /**
   * Stores the JSON Schema that each publication must match. `null` removes it. Pass a model of zod 4.2 or
   * newer, a plain object or JSON text.
   */
  async setSchema(schema: string | object | null, options?: CallOptions): Promise<void> {
    const checked = schemaText(schema)
    return call(options, (cancel) => this.#native.setSchema(checked, cancel))
  }
  /** Returns the text of the JSON Schema. */
  async schema(options?: CallOptions): Promise<string | undefined> {
    return (await call(options, (cancel) => this.#native.schema(cancel))) ?? undefined
  }
  /** Returns the readers that report, with the release that each one runs. */
  async readers(options?: CallOptions): Promise<ReaderStatus[]> {
    return call(options, (cancel) => this.#native.readers(cancel))
  }
  /**
   * Waits until all readers run the publication at `revision`. The errors `REJECTED` and `DEADLINE_EXCEEDED`
   * name the readers that refuse it or lag. The default timeout is 30 s, plus the time for readers that restart
   * in turns. Rejects with `FAILED_PRECONDITION` if fewer than `minReaders` confirm the release: 1 by default,
   * and 0 suits a first deployment.
   */
  async waitForReaders(
    revision: Int64,
    timeoutMs?: number,
    options?: CallOptions & { rollbackOnReject?: boolean | undefined; minReaders?: number | undefined },
  ): Promise<ReaderStatus[]> {
    check.known('options of waitForReaders', options, ['rollbackOnReject', 'minReaders', 'signal'])
    const args = [
      check.int64('revision', revision),
      check.maybe(timeoutMs, (time) => check.millis('timeoutMs', time)),
      check.truth('rollbackOnReject', options?.rollbackOnReject ?? false),
      check.whole('minReaders', options?.minReaders ?? 1, 0, 2 ** 31),
    ] as const
    return call(options, (cancel) => this.#native.waitForReaders(...args, cancel))
  }

  /**
   * Reads the namespace as a typed value, and keeps it up to date. Rejects if neither the store, the cache nor
   * another reader has a valid configuration.
   *
   * The reader reports a model that has a JSON Schema, as those of zod 4.2 do. The command line and the console then
   * refuse a value that does not fit it.
   *
   * The parser receives an integer as a `number` if that is exact (`Number.isSafeInteger`), and otherwise as
   * a `bigint`. A parser that does not accept a `bigint`, such as zod's `z.number()`, rejects the
   * configuration.
   */
  async typed<T>(parser: Parser<T>, options?: ConfigOptions<T>): Promise<ConfigReader<T>> {
    check.known('options of typed', options, [
      'extends',
      'cacheDir',
      'ageKeyFile',
      'initialTimeoutMs',
      'debounceMs',
      'validate',
      'onChange',
      'profiles',
      'id',
      'labels',
      'signal',
    ])
    const values = new Values(parser)
    const validate = options?.validate
    check.maybe(validate, (validate) => checkCallback('validate', validate))
    const onChange = options?.onChange
    check.maybe(onChange, (onChange) => checkCallback('onChange', onChange))

    const settings: native.ConfigOptions = {
      extends: check.texts('extends', options?.extends ?? []),
      profiles: check.texts('profiles', options?.profiles ?? []),
      cacheDir: check.maybe(options?.cacheDir, (dir) => check.text('cacheDir', dir)),
      ageKeyFile: check.maybe(options?.ageKeyFile, (file) => check.text('ageKeyFile', file)),
      initialTimeoutMs: check.maybe(options?.initialTimeoutMs, (time) =>
        check.millis('initialTimeoutMs', time),
      ),
      debounceMs: check.maybe(options?.debounceMs, (time) => check.millis('debounceMs', time)),
      id: check.maybe(options?.id, (id) => check.text('id', id)),
      labels: labelsOf(options?.labels),
      jsonSchema: reportedSchema(parser),
    }
    const onRequest = (request: native.CheckRequest) => void checkCandidate(request, values, validate)
    const onApply =
      onChange && ((request: native.CheckRequest) => void applyChange(request, values, onChange))

    const reader = await call(options, (cancel) => this.#native.open(settings, onRequest, onApply, cancel))
    if (onChange) listening.add(reader)
    return new ConfigReader(reader, values)
  }
}

/** Keeps the readers with a change callback alive, because a program may need no reference to them. */
const listening = new Set<native.ConfigReader>()

function checkCallback(name: string, callback: unknown): void {
  check.callable(name, callback)
  // Such a function would take the old configuration for the new one.
  if (typeof callback === 'function' && callback.length === 1) {
    throw new TypeError(`${name} must take two arguments, as in ${name}(old, value)`)
  }
}

function why(thrown: unknown): string {
  return thrown instanceof Error ? thrown.message : String(thrown)
}

async function applyChange<T>(
  request: native.CheckRequest,
  values: Values<T>,
  onChange: (old: T | undefined, value: T) => unknown,
): Promise<void> {
  try {
    const old = request.old ? values.of(request.old) : undefined
    await onChange(old, values.of(request.document))
    native.answerCandidate(request.number)
  } catch (thrown) {
    native.answerCandidate(request.number, why(thrown))
  }
}

async function checkCandidate<T>(
  request: native.CheckRequest,
  values: Values<T>,
  validate: ((old: T | undefined, candidate: T) => unknown) | undefined,
): Promise<void> {
  let candidate: T
  let unusedPaths: string[]
  try {
    candidate = values.of(request.document)
    unusedPaths = values.isSchema ? unused(parseJson(request.document.json), candidate) : []
  } catch (thrown) {
    return native.answerCandidate(request.number, undefined, faults(thrown) ?? why(thrown))
  }
  if (unusedPaths.length) {
    const advice = 'to put a file at the root, name it _ as in _.yaml'
    warn(`the model has no field for these items; ${advice}`, { unused: unusedPaths.join(',') })
  }

  try {
    const old = request.old ? values.of(request.old) : undefined
    const verdict = await validate?.(old, candidate)
    const refusal = verdict === false ? 'validator returned false' : undefined
    native.answerCandidate(request.number, refusal, undefined, unusedPaths)
  } catch (thrown) {
    native.answerCandidate(request.number, why(thrown))
  }
}

/** Describes the `issues` of a schema's error, as zod has them: one line for each, with its path. */
function faults(thrown: unknown): string | undefined {
  const issues = (thrown as { issues?: unknown } | undefined)?.issues
  if (!Array.isArray(issues) || !issues.every((issue) => Array.isArray(issue?.path))) return undefined
  return issues.map(({ message, path }) => `${message} path="${path.map(String).join('/')}"`).join('\n')
}

/** Returns the paths in `tree` that a schema has left out of `value`. */
function unused(tree: unknown, value: unknown): string[] {
  const isPlain = (one: unknown): one is Record<string, unknown> =>
    Array.isArray(one) || (one != null && Object.getPrototypeOf(one) === Object.prototype)
  if (!isPlain(tree) || !isPlain(value)) return []
  return Object.keys(tree).flatMap((key) =>
    Object.hasOwn(value, key) ? unused(tree[key], value[key]).map((path) => `${key}.${path}`) : key,
  )
}

const AMBIGUOUS_OCTAL = /^\s*[-+]?0+[1-7][0-7]+\s*$/

/** Throws if a parser has read a string such as `0400` as a decimal number, as `z.coerce` does (CF-11). */
function checkLeadingZeros(tree: unknown, value: unknown, path: string[]): void {
  const isNumber = typeof value === 'number' || typeof value === 'bigint'
  if (isNumber && typeof tree === 'string' && AMBIGUOUS_OCTAL.test(tree) && Number(tree) === Number(value)) {
    // The native client adds the advice.
    throw new Error(`ambiguous number path="${path.join('/')}"`)
  }

  if (typeof tree !== 'object' || tree === null || value == null) return
  for (const [key, inner] of Object.entries(tree)) {
    checkLeadingZeros(inner, Object.getOwnPropertyDescriptor(value, key)?.value, [...path, key])
  }
}

/** Converts documents to values. Recent ones are cached, so the same document yields the same object. */
class Values<T> {
  /** A schema keeps the names of the values that it takes, whereas a function may return anything. */
  readonly isSchema: boolean
  readonly #parse: (value: unknown) => T
  readonly #known = new Map<number, T>()

  constructor(parser: Parser<T>) {
    this.isSchema = typeof parser !== 'function' || isStandard(parser)
    this.#parse = parseFunction(parser)
  }

  of(document: native.Document): T {
    const known = this.#known.get(document.id)
    if (known !== undefined) return known
    const value = this.#parse(parseJson(document.json))
    // The parser may have changed its argument.
    checkLeadingZeros(parseJson(document.json), value, [])
    this.#known.set(document.id, value)
    const first = this.#known.keys().next().value
    if (this.#known.size > 16 && first !== undefined) this.#known.delete(first)
    return value
  }
}

/** A configuration that is updated from the store. */
export class ConfigReader<T> implements AsyncDisposable {
  readonly #native: native.ConfigReader
  readonly #values: Values<T>

  /** @internal */
  constructor(reader: native.ConfigReader, values: Values<T>) {
    this.#native = reader
    this.#values = values
  }
  /** The last valid configuration. */
  get current(): T {
    return this.#values.of(atOnce(() => this.#native.current()))
  }
  /**
   * The revision and the source of the last valid configuration. `stale` is true while the store is
   * unreachable, because the configuration may then be out of date.
   */
  get state(): { revision: bigint; source: ConfigSource; stale: boolean } {
    const { revision, source, stale } = atOnce(() => this.#native.state())
    return withJson({ revision, source: source as ConfigSource, stale })
  }
  /**
   * Watches the configuration. The stream starts with the current one, and then reports changes, rejected
   * configurations, and whether the store is reachable. It may skip configurations, but never the latest.
   */
  watch(options?: StreamOptions): Stream<ConfigEvent<T>> {
    const event = (out: native.ConfigEvent): ConfigEvent<T> => {
      if (out.kind === 'stale' || out.kind === 'fresh') return { type: out.kind }
      if (out.kind === 'rejected' || !out.new) {
        return { type: 'rejected', revision: out.revision, error: errorOf(out.error ?? '') }
      }
      return {
        type: 'changed',
        value: this.#values.of(out.new),
        old: out.old ? this.#values.of(out.old) : undefined,
        changedPaths: out.changedPaths,
        revision: out.revision,
        source: out.source as ConfigSource,
      }
    }
    return new Stream(
      atOnce(() => this.#native.watch()),
      event,
      options,
    )
  }
  /** Stops updating the configuration. Open streams continue until they are closed. */
  close(): void {
    listening.delete(this.#native)
    this.#native.stop()
  }
  async [Symbol.asyncDispose](): Promise<void> {
    this.close()
  }
}
