/** Keys, values and transactions. */

import type * as native from '../native.cjs'
import { type CallOptions, call } from './call.js'
import type { Bytes, Int64 } from './check.js'
import * as check from './check.js'
import { withJson } from './json.js'
import { firstKeyValue, keyValues } from './packed.js'

/** A set of keys; see {@link prefix}, {@link range}, {@link from} and {@link all}. */
export class Keys {
  /** @internal */
  constructor(
    /** @internal */ readonly kind: 'one' | 'prefix' | 'range' | 'from' | 'all',
    /** @internal */ readonly key?: Buffer,
    /** @internal */ readonly end?: Buffer,
  ) {}
}

/** One key, or a set of them. */
export type KeysLike = Bytes | Keys

/** All keys with this prefix. */
export function prefix(start: Bytes): Keys {
  return new Keys('prefix', check.bytes('prefix', start))
}
/** All keys from `first` to `end`, exclusive. */
export function range(first: Bytes, end: Bytes): Keys {
  return new Keys('range', check.bytes('first', first), check.bytes('end', end))
}
/** All keys from `first`, without an end. */
export function from(first: Bytes): Keys {
  return new Keys('from', check.bytes('first', first))
}
/** All keys. */
export function all(): Keys {
  return new Keys('all')
}

/** @internal */
export function keysOf(name: string, keys: KeysLike): Keys {
  return keys instanceof Keys ? keys : new Keys('one', check.bytes(name, keys))
}

/** The member that responded, and the revision of the store. */
export interface Header {
  clusterId: bigint
  memberId: bigint
  revision: bigint
  raftTerm: bigint
}

/** A key with its value at a revision. */
export interface KeyValue {
  /** The key, without the client's namespace. */
  key: Buffer
  value: Buffer
  /** Revision at which the key was created; 0 in a deletion. */
  createRevision: bigint
  /** Revision of the last modification. */
  modRevision: bigint
  /** Number of puts since the key was created; 0 in a deletion. */
  version: bigint
  /** The lease of the key; 0 for none. */
  lease: bigint
}

/** Response to a read. */
export interface GetResult extends Iterable<KeyValue> {
  header: Header
  kvs: KeyValue[]
  /** The first key; `undefined` if there is none. */
  kv: KeyValue | undefined
  /** Whether the limit left out further keys. */
  more: boolean
  /** Number of keys in the range, regardless of the limit. */
  count: bigint
}

/** Response to a put. */
export interface PutResult {
  header: Header
  /** The previous key and value, if requested. */
  prev: KeyValue | undefined
}

/** Response to a deletion. */
export interface DeleteResult {
  header: Header
  /** Number of deleted keys. */
  deleted: bigint
  /** The deleted keys and values, if requested. */
  prev: KeyValue[]
}

/** Response to one operation of a transaction. */
export type OpResult =
  | ({ op: 'get' } & GetResult)
  | ({ op: 'put' } & PutResult)
  | ({ op: 'delete' } & DeleteResult)
  | ({ op: 'txn' } & TxnResult)

/** Response to a transaction. */
export interface TxnResult {
  header: Header
  /** Whether all conditions held. */
  succeeded: boolean
  /** One response for each operation that ran. */
  responses: OpResult[]
}

/** Options of a read. */
export interface GetOptions {
  /** Maximum number of keys. */
  limit?: number | undefined
  /** Revision at which to read; the latest by default. */
  revision?: Int64 | undefined
  /** Sort field; the key by default. */
  sortBy?: 'key' | 'version' | 'create' | 'mod' | 'value' | undefined
  /** Sorts in descending order. */
  descending?: boolean | undefined
  /** Lets one member respond from its own state, which may be stale. */
  serializable?: boolean | undefined
  /** Returns keys without values. */
  keysOnly?: boolean | undefined
  /** Returns only the number of keys. */
  countOnly?: boolean | undefined
  minModRevision?: Int64 | undefined
  maxModRevision?: Int64 | undefined
  minCreateRevision?: Int64 | undefined
  maxCreateRevision?: Int64 | undefined
}

/** Options of a put. */
export interface PutOptions {
  /** Lease to attach the key to, as an id or a session. The key is deleted when the lease ends. */
  lease?: Int64 | { readonly lease: bigint } | undefined
  /** Returns the previous key and value. */
  prev?: boolean | undefined
  /** Keeps the current value; the given one must be empty. */
  keepValue?: boolean | undefined
  /** Keeps the current lease. */
  keepLease?: boolean | undefined
}

/** Options of a deletion. */
export interface DeleteOptions {
  /** Returns the deleted keys and values. */
  prev?: boolean | undefined
}

const GET_OPTIONS = [
  'limit',
  'revision',
  'sortBy',
  'descending',
  'serializable',
  'keysOnly',
  'countOnly',
  'minModRevision',
  'maxModRevision',
  'minCreateRevision',
  'maxCreateRevision',
  'signal',
]

/** @internal */
export function getIn(keys: KeysLike, options: GetOptions | undefined): native.GetIn {
  check.known('options of get', options, GET_OPTIONS)
  const o = options ?? {}
  return {
    keys: keysOf('key', keys),
    limit: check.maybe(o.limit, (limit) => check.whole('limit', limit, 0, Number.MAX_SAFE_INTEGER)),
    revision: check.maybe(o.revision, (value) => check.int64('revision', value)),
    sort: check.maybe(o.sortBy, (by) =>
      check.oneOf('sortBy', by, ['key', 'version', 'create', 'mod', 'value']),
    ),
    descending: check.maybe(o.descending, (value) => check.truth('descending', value)),
    serializable: check.maybe(o.serializable, (value) => check.truth('serializable', value)),
    keysOnly: check.maybe(o.keysOnly, (value) => check.truth('keysOnly', value)),
    countOnly: check.maybe(o.countOnly, (value) => check.truth('countOnly', value)),
    minModRevision: check.maybe(o.minModRevision, (value) => check.int64('minModRevision', value)),
    maxModRevision: check.maybe(o.maxModRevision, (value) => check.int64('maxModRevision', value)),
    minCreateRevision: check.maybe(o.minCreateRevision, (value) => check.int64('minCreateRevision', value)),
    maxCreateRevision: check.maybe(o.maxCreateRevision, (value) => check.int64('maxCreateRevision', value)),
  }
}

/** @internal */
export function putIn(key: Bytes, value: Bytes, options: PutOptions | undefined): native.PutIn {
  check.known('options of put', options, ['lease', 'prev', 'keepValue', 'keepLease', 'signal'])
  const o = options ?? {}
  return {
    key: check.bytes('key', key),
    value: check.bytes('value', value),
    lease: check.maybe(o.lease, (lease) =>
      check.int64('lease', typeof lease === 'object' ? lease.lease : lease),
    ),
    prev: check.maybe(o.prev, (value) => check.truth('prev', value)),
    keepValue: check.maybe(o.keepValue, (value) => check.truth('keepValue', value)),
    keepLease: check.maybe(o.keepLease, (value) => check.truth('keepLease', value)),
  }
}

/** @internal */
export function deleteIn(keys: KeysLike, options: DeleteOptions | undefined): native.DeleteIn {
  check.known('options of delete', options, ['prev', 'signal'])
  return {
    keys: keysOf('key', keys),
    prev: check.maybe(options?.prev, (value) => check.truth('prev', value)),
  }
}

/** Comparison operator for numbers and values. */
export type Relation = '=' | '!=' | '>' | '<'

/** A condition of a transaction. For a range, every key must satisfy it. */
export class Compare {
  private constructor(/** @internal */ readonly native: native.CompareIn) {}

  static #number(keys: KeysLike, relation: Relation, target: string, name: string, number: Int64): Compare {
    return new Compare({
      keys: keysOf('key', keys),
      with: check.oneOf('relation', relation, ['=', '!=', '>', '<']),
      target,
      number: check.int64(name, number),
    })
  }

  /** Compares the value. Never true for a key that does not exist. */
  static value(keys: KeysLike, relation: Relation, value: Bytes): Compare {
    return new Compare({
      keys: keysOf('key', keys),
      with: check.oneOf('relation', relation, ['=', '!=', '>', '<']),
      target: 'value',
      value: check.bytes('value', value),
    })
  }
  /** Compares the create revision; 0 if the key does not exist. */
  static createRevision(keys: KeysLike, relation: Relation, revision: Int64): Compare {
    return Compare.#number(keys, relation, 'create', 'revision', revision)
  }
  /** Compares the mod revision; 0 if the key does not exist. */
  static modRevision(keys: KeysLike, relation: Relation, revision: Int64): Compare {
    return Compare.#number(keys, relation, 'mod', 'revision', revision)
  }
  /** Compares the number of puts since the creation; 0 if the key does not exist. */
  static version(keys: KeysLike, relation: Relation, version: Int64): Compare {
    return Compare.#number(keys, relation, 'version', 'version', version)
  }
  /** Compares the lease; 0 if there is none. */
  static lease(keys: KeysLike, relation: Relation, lease: Int64): Compare {
    return Compare.#number(keys, relation, 'lease', 'lease', lease)
  }
  /** The key exists. */
  static exists(keys: KeysLike): Compare {
    return Compare.createRevision(keys, '>', 0n)
  }
  /** The key does not exist. */
  static absent(keys: KeysLike): Compare {
    return Compare.createRevision(keys, '=', 0n)
  }
}

/** The operations of one branch of a transaction. */
export class Ops {
  /** @internal */
  readonly native: native.OpIn[] = []

  /** Adds a read. */
  get(keys: KeysLike, options?: GetOptions): this {
    this.native.push({ get: getIn(keys, options) })
    return this
  }
  /** Adds a put. */
  put(key: Bytes, value: Bytes, options?: PutOptions): this {
    this.native.push({ put: putIn(key, value, options) })
    return this
  }
  /** Adds a deletion. */
  delete(keys: KeysLike, options?: DeleteOptions): this {
    this.native.push({ delete: deleteIn(keys, options) })
    return this
  }
  /** Adds a nested transaction. All levels together may have at most 128 operations. */
  txn(txn: Txn): this {
    if (!(txn instanceof Txn)) throw new TypeError('txn must be created by txn()')
    if (txn instanceof FencedTxn) {
      throw new TypeError('a fenced transaction cannot be nested, make it the outer one')
    }
    this.native.push({ txn: [txn.native] })
    return this
  }
}

/**
 * A transaction, which runs one list of operations if all conditions hold, and otherwise the operations of
 * {@link Txn.otherwise}. All changes have the same revision.
 */
export class Txn {
  readonly #commit: (txn: native.TxnIn, options: CallOptions | undefined) => Promise<TxnResult>
  readonly #compares: native.CompareIn[] = []
  readonly #success = new Ops()
  readonly #failure = new Ops()

  /** @internal */
  constructor(commit: (txn: native.TxnIn, options: CallOptions | undefined) => Promise<TxnResult>) {
    this.#commit = commit
  }

  /** Adds conditions. All of them must hold. */
  when(...compares: Compare[]): this {
    for (const compare of compares) {
      if (!(compare instanceof Compare)) throw new TypeError('condition must be a Compare')
      this.#compares.push(compare.native)
    }
    return this
  }
  /** Adds a read that runs if all conditions hold. */
  get(keys: KeysLike, options?: GetOptions): this {
    this.#success.get(keys, options)
    return this
  }
  /** Adds a put that runs if all conditions hold. */
  put(key: Bytes, value: Bytes, options?: PutOptions): this {
    this.#success.put(key, value, options)
    return this
  }
  /** Adds a deletion that runs if all conditions hold. */
  delete(keys: KeysLike, options?: DeleteOptions): this {
    this.#success.delete(keys, options)
    return this
  }
  /** Adds a nested transaction that runs if all conditions hold. */
  txn(txn: Txn): this {
    this.#success.txn(txn)
    return this
  }
  /** Adds operations that run if a condition does not hold. */
  otherwise(build: (ops: Ops) => unknown): this {
    check.callable('build', build)
    build(this.#failure)
    return this
  }
  /** Runs the transaction. It applies at most once, and rejects with `AMBIGUOUS` if the outcome is unknown. */
  commit(options?: CallOptions): Promise<TxnResult> {
    return this.#commit(this.native, options)
  }
  /** @internal */
  get native(): native.TxnIn {
    return { compares: this.#compares, success: this.#success.native, failure: this.#failure.native }
  }
}

/** Its fencing condition is added by `commit`, so nesting it would drop the condition. */
class FencedTxn extends Txn {}

/** @internal */
export function getResult(out: native.GetOut): GetResult {
  const kvs = keyValues(out.kvs)
  return iterable({ header: out.header, kvs, kv: kvs[0], more: out.more, count: out.count }, kvs)
}
/** @internal */
export function putResult(out: native.PutOut): PutResult {
  return { header: out.header, prev: firstKeyValue(out.prev) }
}
/** @internal */
export function deleteResult(out: native.DeleteOut): DeleteResult {
  return withJson({ header: out.header, deleted: out.deleted, prev: keyValues(out.prev) })
}
/** @internal */
export function txnResult(out: native.TxnOut): TxnResult {
  const responses = out.responses.map((response): OpResult => {
    if (response.get) return { op: 'get', ...getResult(response.get) }
    if (response.put) return { op: 'put', ...putResult(response.put) }
    if (response.delete) return { op: 'delete', ...deleteResult(response.delete) }
    const within = response.txn?.[0]
    if (within) return { op: 'txn', ...txnResult(within) }
    throw new TypeError('unknown kind of response')
  })
  return { header: out.header, succeeded: out.succeeded, responses: responses.map(withJson) }
}

/** @internal Creates a transaction that is applied only while the lock or leadership is held. */
export function fencedTxn(held: {
  commit(txn: native.TxnIn, cancel?: number | undefined | null): Promise<native.TxnOut>
}): Txn {
  return new FencedTxn(async (txn, options) =>
    txnResult(await call(options, (cancel) => held.commit(txn, cancel))),
  )
}

/** A change of one key. */
export interface WatchEvent {
  type: 'put' | 'delete'
  /** The key after the change; for a deletion, only `key` and `modRevision`. */
  kv: KeyValue
  /** The previous key and value, if requested and not compacted. */
  prev: KeyValue | undefined
}

/** All changes of the watched keys at one revision. */
export interface WatchBatch extends Iterable<WatchEvent> {
  revision: bigint
  /** In the order of the transaction; empty in a progress notification. */
  events: WatchEvent[]
}

function iterable<R, T>(result: R, items: T[]): R & Iterable<T> {
  return Object.defineProperty(withJson(result), Symbol.iterator, { value: () => items.values() }) as R &
    Iterable<T>
}
