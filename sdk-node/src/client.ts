/** The client. */

import * as native from '../native.cjs'
import { Auth, Cluster, Leases, Maintenance } from './admin.js'
import { atOnce, type CallOptions, call, kind } from './call.js'
import type { Bytes, Int64 } from './check.js'
import * as check from './check.js'
import { Config } from './config.js'
import {
  answerPing,
  type Leader,
  type LeaderEvent,
  Leadership,
  type LeadOptions,
  leaderEvent,
} from './election.js'
import {
  acquireIn,
  during,
  finish,
  forEachClaim,
  type Held,
  keep,
  perform,
  untilDone,
  type WaitOptions,
} from './held.js'
import * as kv from './kv.js'
import { checkLogger, type Logger, useLogger } from './log.js'
import { callerOf, LockGuard, type LockOptions, scoped } from './mutex.js'
import type { Unpacker } from './packed.js'
import { put as plainPut } from './puts.js'
import {
  type ClaimOptions,
  type ConsumeOptions,
  type JobOptions,
  type JobRun,
  Message,
  Partition,
  type ReceiveOptions,
  receiveIn,
  Stm,
  Tick,
  View,
} from './recipes.js'
import { prober, Registry } from './registry.js'
import { Session } from './session.js'
import type { Activity, KeyVersion, LockStatus } from './status.js'
import { opened, type Stream, type StreamOptions } from './stream.js'
import { tracing } from './tracing.js'
import { WatchBatches } from './watch.js'

/**
 * TLS settings. Each file can also be given as PEM text. Files are read when the client is created, and again
 * for new connections if they have changed.
 */
export interface TlsOptions {
  /** File with the trusted certificate authorities; those of the system by default. */
  ca?: string | undefined
  caPem?: Bytes | undefined
  /** File with the client certificate; requires `key`. */
  cert?: string | undefined
  certPem?: Bytes | undefined
  key?: string | undefined
  keyPem?: Bytes | undefined
  /** Expected name in the members' certificates, instead of the host of the endpoint. */
  serverName?: string | undefined
  /**
   * Accepts any server certificate; cannot be combined with `ca`. **Dangerous:** an attacker in the middle can read and
   * change all data. Use it only for tests.
   */
  skipVerify?: boolean | undefined
}

/** The leases that end about a second after their process dies, instead of after their TTL. */
export type BindLeases = 'none' | 'registrations' | 'all'

/** Endpoints, credentials and timeouts of a client. */
export interface ClientOptions {
  /**
   * `host:port`, `http://…`, `https://…` or `dns:///host:port`; several in an array, or in one string
   * separated by commas. The default port is 2379. Without endpoints, the environment variable
   * `FOLKMOOT_ENDPOINTS` is used.
   */
  endpoints?: string | string[] | undefined
  /**
   * User name and password; by default from `FOLKMOOT_USER` and its siblings. `passwordCommand` is a shell command
   * that prints the password, such as a short-lived token. Each login runs it again.
   */
  auth?: { user: string; password: string } | { user: string; passwordCommand: string } | undefined
  tls?: TlsOptions | undefined
  /**
   * The environment, such as `prod`, whose keys, services, configurations and jobs are separate from all others. The
   * default is `FOLKMOOT_ENVIRONMENT`, and the empty name selects none.
   */
  environment?: string | undefined
  /** Prefix for all keys. */
  namespace?: Bytes | undefined
  /** Timeout of one connection attempt, in milliseconds; 2000 by default. */
  connectTimeoutMs?: number | undefined
  /** Timeout of a call in milliseconds, 5000 by default. Does not limit waits, such as for a lock. */
  requestTimeoutMs?: number | undefined
  /**
   * Interval in milliseconds, at least 1000, at which the client reads the member list and adds new members
   * to its endpoints. Disabled by default.
   */
  autoSyncMs?: number | undefined
  /** `registrations` by default. With `all`, a faulty proxy can let two leaders work for a moment. */
  bindLeases?: BindLeases | undefined
  /**
   * Names this application in all recipes. The default is `FOLKMOOT_INSTANCE_ID`, or else an id generated from
   * the pod or host name, which the workers of one server share.
   */
  instanceId?: string | undefined
  /**
   * Receives the log records, which are otherwise process warnings. All clients of a process share one log, so the
   * latest logger applies to all of them. Set it in the main thread.
   */
  logger?: Logger | undefined
}

/** Options of a watch. */
export interface WatchOptions extends StreamOptions {
  /** First revision to deliver, instead of the next one. */
  fromRevision?: Int64 | undefined
  /** Includes the previous key and value in each event. */
  prev?: boolean | undefined
  /** Does not deliver puts. */
  noPuts?: boolean | undefined
  /** Does not deliver deletions. */
  noDeletes?: boolean | undefined
  /** Delivers an empty batch when the store reports its progress. */
  progress?: boolean | undefined
  /** Ends the watch with `OVERFLOW` if the consumer is too slow, instead of pausing it. */
  failWhenFull?: boolean | undefined
  /** Maximum number of batches and bytes buffered for the consumer; 16,384 and 64 MiB by default. */
  buffer?: { batches: number; bytes: number } | undefined
}

/** Options of a session. */
export interface SessionOptions extends CallOptions {
  /** Seconds that the session survives without contact with the store; 15 by default, at least 5. */
  ttl?: number | undefined
  /** Allows a TTL below 5 s. A short interruption may then end the session. */
  allowShortTtl?: boolean | undefined
}

function authIn(auth: { user: string; password?: string; passwordCommand?: string }) {
  check.known('auth', auth, ['user', 'password', 'passwordCommand'])
  const user = check.text('auth.user', auth.user)
  const passwordCommand = check.maybe(auth.passwordCommand, (line) =>
    check.text('auth.passwordCommand', line),
  )
  const hasOnlyCommand = passwordCommand !== undefined && auth.password === undefined
  const password = hasOnlyCommand ? undefined : check.text('auth.password', auth.password)
  return { user, password, passwordCommand }
}

function tlsIn(options: TlsOptions): native.TlsIn {
  check.known('tls', options, ['ca', 'caPem', 'cert', 'certPem', 'key', 'keyPem', 'serverName', 'skipVerify'])
  return {
    caFile: check.maybe(options.ca, (file) => check.text('tls.ca', file)),
    caPem: check.maybe(options.caPem, (pem) => check.bytes('tls.caPem', pem)),
    certFile: check.maybe(options.cert, (file) => check.text('tls.cert', file)),
    certPem: check.maybe(options.certPem, (pem) => check.bytes('tls.certPem', pem)),
    keyFile: check.maybe(options.key, (file) => check.text('tls.key', file)),
    keyPem: check.maybe(options.keyPem, (pem) => check.bytes('tls.keyPem', pem)),
    serverName: check.maybe(options.serverName, (name) => check.text('tls.serverName', name)),
    skipVerify: check.maybe(options.skipVerify, (skip) => check.truth('tls.skipVerify', skip)),
  }
}

function optionsOf(to: ClientOptions | string | string[]): ClientOptions & CallOptions {
  return typeof to === 'string' || Array.isArray(to) ? { endpoints: to } : to
}

function connectIn(options: ClientOptions): native.ConnectIn {
  check.record('options', options)
  check.known('options', options, [
    'endpoints',
    'auth',
    'tls',
    'environment',
    'namespace',
    'connectTimeoutMs',
    'requestTimeoutMs',
    'autoSyncMs',
    'bindLeases',
    'instanceId',
    'logger',
    'signal',
  ])
  const { endpoints, auth } = options
  if (endpoints !== undefined && typeof endpoints !== 'string' && !Array.isArray(endpoints)) {
    throw new TypeError(`endpoints must be a string or an array of strings; got ${kind(endpoints)}`)
  }
  return {
    endpoints:
      typeof endpoints === 'string'
        ? [endpoints]
        : check.maybe(endpoints, (all) => check.texts('endpoints', all)),
    ...check.maybe(auth, authIn),
    tls: check.maybe(options.tls, tlsIn),
    environment: check.maybe(options.environment, (name) => check.text('environment', name)),
    namespace: check.maybe(options.namespace, (prefix) => check.bytes('namespace', prefix)),
    connectTimeoutMs: check.maybe(options.connectTimeoutMs, (time) => check.millis('connectTimeoutMs', time)),
    requestTimeoutMs: check.maybe(options.requestTimeoutMs, (time) => check.millis('requestTimeoutMs', time)),
    autoSyncMs: check.maybe(options.autoSyncMs, (time) => check.millis('autoSyncMs', time)),
    bindLeases: check.maybe(options.bindLeases, (leases) =>
      check.oneOf('bindLeases', leases, ['none', 'registrations', 'all']),
    ),
    instanceId: check.maybe(options.instanceId, (id) => check.text('instanceId', id)),
    programArguments: process.argv.slice(1),
  }
}

/**
 * A client of one store, Folkmoot or etcd, which connects to any of its members. It can be shared freely. An
 * open client does not keep the process alive, but a pending call does.
 */
export class Client implements AsyncDisposable {
  readonly #native: native.Client
  /** Leases that are not renewed automatically. */
  readonly leases: Leases
  /** The members of the store. */
  readonly cluster: Cluster
  /** Maintenance of individual members. */
  readonly maintenance: Maintenance
  /** Users and roles. */
  readonly auth: Auth

  /** The running jobs, groups and consumers of all namespaces, each with the signal that stops it. */
  readonly #recipes: RunningRecipes

  private constructor(client: native.Client, recipes: RunningRecipes = new Map()) {
    if (!(client instanceof native.Client)) {
      throw new TypeError('Client has no public constructor; use await Client.connect(…) or Client.create(…)')
    }
    this.#native = client
    this.#recipes = recipes
    this.leases = new Leases(client)
    this.cluster = new Cluster(client)
    this.maintenance = new Maintenance(client)
    this.auth = new Auth(client.auth())
  }

  /** Creates a client, and waits for the store to respond, so that wrong options are detected here. */
  static async connect(to: (ClientOptions & CallOptions) | string | string[] = {}): Promise<Client> {
    const options = optionsOf(to)
    const client = Client.create(options)
    try {
      await call(options, (cancel) => client.#native.verify(cancel))
    } catch (thrown) {
      client.#native.stop()
      throw thrown
    }
    return client
  }
  /** Creates a client without connecting to the store. */
  static create(to: ClientOptions | string | string[] = {}): Client {
    const options = optionsOf(to)
    const given = connectIn(options)
    if (options.logger !== undefined) useLogger(checkLogger(options.logger))
    return new Client(atOnce(() => native.Client.create(given)))
  }

  /** Returns a client of the same store that adds this prefix to every key. */
  namespace(prefix: Bytes): Client {
    const front = check.bytes('prefix', prefix)
    return new Client(
      atOnce(() => this.#native.namespace(front)),
      this.#recipes,
    )
  }
  /** Returns a client with the same connections that works in another environment, or for the empty name in none. */
  inEnvironment(name: string): Client {
    const environment = check.text('name', name)
    return new Client(
      atOnce(() => this.#native.inEnvironment(environment)),
      this.#recipes,
    )
  }
  /** The environment that this client works in, if it has one. */
  get environment(): string | undefined {
    return this.#native.environment() ?? undefined
  }
  /** The endpoints of the members. */
  get endpoints(): string[] {
    return atOnce(() => this.#native.endpoints())
  }
  /** The name of this application in all recipes. */
  get instanceId(): string {
    return this.#native.instanceId()
  }
  /** The id of the cluster; 0 before the first response. */
  get clusterId(): bigint {
    return this.#native.clusterId()
  }
  /** Whether {@link Client.close} was called. */
  get closed(): boolean {
    return this.#native.isStopped()
  }
  /** @internal Waits briefly until the keys of cancelled calls are deleted. */
  finishCleanups(): Promise<void> {
    return call(undefined, () => this.#native.finishCleanups())
  }
  /** @internal Returns empty declarations for a lifecycle. */
  declarations(service: string, namespace: string): native.Declarations {
    return atOnce(() => native.Declarations.create(this.#native, service, namespace))
  }
  /** @internal Returns the host under which callers reach a server of this process. */
  advertisedHost(listening: string[], port: number | undefined, signal: AbortSignal): Promise<string> {
    return call({ signal }, (cancel) => native.advertisedHost(this.#native, listening, port, cancel))
  }
  /** @internal Used by leak tests. */
  get watchStreamCount(): number {
    return this.#native.watchStreamCount()
  }
  /**
   * Closes the client and all clients derived from it: calls fail, and streams end. Close sessions
   * first: otherwise their leases remain until the TTL expires. Remaining instances are deregistered, which blocks
   * for up to a second.
   */
  async close(): Promise<void> {
    this.#native.stop()
  }
  /** Closes the client after its aborted recipes have stopped, so that a running tick keeps its grace. */
  async [Symbol.asyncDispose](): Promise<void> {
    const stopping = [...this.#recipes].filter(([, signal]) => signal?.aborted)
    await Promise.allSettled(stopping.map(([recipe]) => recipe))
    await this.close()
  }

  #serve<H extends Held>(
    claims: native.Claims,
    Claim: new (held: native.Held) => H,
    work: (held: H) => unknown,
    signal: AbortSignal | undefined,
  ): Promise<never> {
    const recipe = forEachClaim(claims, Claim, work, signal)
    this.#recipes.set(recipe, signal)
    return recipe.finally(() => this.#recipes.delete(recipe))
  }

  /** Reads one key or a range of keys. The read is linearizable by default. */
  async get(keys: kv.KeysLike, options?: kv.GetOptions & CallOptions): Promise<kv.GetResult> {
    const get = kv.getIn(keys, options)
    return kv.getResult(await call(options, (cancel) => this.#native.get(get, cancel)))
  }
  /** Sets the value of a key. It applies at most once, and rejects with `AMBIGUOUS` if its outcome is unknown. */
  async put(key: Bytes, value: Bytes, options?: kv.PutOptions & CallOptions): Promise<kv.PutResult> {
    if (options === undefined) {
      return await plainPut(this.#native, check.bytes('key', key), check.bytes('value', value))
    }
    const put = kv.putIn(key, value, options)
    return kv.putResult(await call(options, (cancel) => this.#native.put(put, cancel)))
  }
  /** Deletes one key or a range of keys. The request applies at most once, like a put. */
  async delete(keys: kv.KeysLike, options?: kv.DeleteOptions & CallOptions): Promise<kv.DeleteResult> {
    const del = kv.deleteIn(keys, options)
    return kv.deleteResult(await call(options, (cancel) => this.#native.delete(del, cancel)))
  }
  /** Creates a transaction. */
  txn(): kv.Txn {
    return new kv.Txn(async (txn, options) =>
      kv.txnResult(await call(options, (cancel) => this.#native.commit(txn, cancel))),
    )
  }
  /** Compacts the history before this revision; with `physical`, waits until the space is free. */
  compact(revision: Int64, options?: CallOptions & { physical?: boolean | undefined }): Promise<kv.Header> {
    check.known('options of compact', options, ['physical', 'signal'])
    const before = check.int64('revision', revision)
    const physical = check.truth('physical', options?.physical ?? false)
    return call(options, (cancel) => this.#native.compact(before, physical, cancel))
  }
  /** Watches keys. Every later change is delivered once, in order, grouped by revision. */
  watch(keys: kv.KeysLike, options?: WatchOptions): Promise<Stream<kv.WatchBatch>> {
    check.known('options of watch', options, [
      'fromRevision',
      'prev',
      'noPuts',
      'noDeletes',
      'progress',
      'failWhenFull',
      'buffer',
      'ref',
      'signal',
    ])
    const o = options ?? {}
    const watch: native.WatchIn = {
      keys: kv.keysOf('key', keys),
      fromRevision: check.maybe(o.fromRevision, (value) => check.int64('fromRevision', value)),
      prev: check.maybe(o.prev, (value) => check.truth('prev', value)),
      noPuts: check.maybe(o.noPuts, (value) => check.truth('noPuts', value)),
      noDeletes: check.maybe(o.noDeletes, (value) => check.truth('noDeletes', value)),
      progress: check.maybe(o.progress, (value) => check.truth('progress', value)),
      failWhenFull: check.maybe(o.failWhenFull, (value) => check.truth('failWhenFull', value)),
      bufferBatches: check.maybe(o.buffer, (buffer) =>
        check.whole('buffer.batches', buffer.batches, 1, 0xffff_ffff),
      ),
      bufferBytes: check.maybe(o.buffer, (buffer) =>
        check.whole('buffer.bytes', buffer.bytes, 1, 0xffff_ffff),
      ),
    }
    const open = async (cancel: number | undefined) =>
      new WatchBatches(await this.#native.watch(watch, cancel))
    return opened(o, open, (taken: Unpacker) => taken.batch())
  }

  /** Opens a session. */
  async session(options?: SessionOptions): Promise<Session> {
    check.known('options of session', options, ['ttl', 'allowShortTtl', 'signal'])
    const ttl = check.maybe(options?.ttl, (ttl) => check.ttl('ttl', ttl))
    const short = check.truth('allowShortTtl', options?.allowShortTtl ?? false)
    return new Session(await call(options, (cancel) => this.#native.session(ttl, short, cancel)))
  }
  /** Acquires a lock, without a session. The wait continues through outages of the store. */
  async lock(name: string, options?: LockOptions): Promise<LockGuard> {
    return this.#lock(name, 'lock', 0, options)
  }
  /** Acquires a lock if it has no holder and no waiter, and otherwise rejects with `WOULD_BLOCK`. */
  async tryLock(name: string, options?: LockOptions): Promise<LockGuard> {
    check.known('options of tryLock', options, ['owner', 'ttl', 'timeoutMs', 'signal'])
    const given = acquireIn(check.bytes('owner', options?.owner ?? ''), options)
    const held = await call(options, (cancel) =>
      this.#native.tryLock(check.text('name', name), given, cancel),
    )
    return new LockGuard(keep(held))
  }
  /** Acquires one of `limit` permits, like {@link Client.lock}. If the limits differ, the smallest holds. */
  async semaphore(name: string, limit: number, options?: LockOptions): Promise<LockGuard> {
    return this.#lock(name, 'semaphore', check.u32('limit', limit), options)
  }
  /** Acquires a lock that readers share, like {@link Client.lock}. A reader never overtakes a waiting writer. */
  async readLock(name: string, options?: LockOptions): Promise<LockGuard> {
    return this.#lock(name, 'read', 0, options)
  }
  /** Acquires a lock that excludes readers and writers. Release a read lock first, or the call waits for it. */
  async writeLock(name: string, options?: LockOptions): Promise<LockGuard> {
    return this.#lock(name, 'write', 0, options)
  }
  async #lock(name: string, mode: string, limit: number, options?: LockOptions): Promise<LockGuard> {
    check.known('options of lock', options, ['owner', 'ttl', 'timeoutMs', 'signal'])
    const given = acquireIn(check.bytes('owner', options?.owner ?? ''), options)
    const caller = callerOf(check.text('name', name))
    const wait = () => call(options, (cancel) => this.#native.lock(name, mode, limit, given, caller, cancel))
    return new LockGuard(keep(await tracing.spans.lockWait(name, mode, wait)))
  }
  /** Runs `work` under {@link Client.lock}. A loss rejects at once; pass `lostSignal` to all that `work` awaits. */
  withLock<T>(name: string, work: (guard: LockGuard) => Promise<T> | T, options?: LockOptions): Promise<T> {
    return scoped(name, () => this.lock(name, options), work)
  }
  /**
   * Runs `work` as the leader of an election, resigns, and returns its result. A loss aborts `lostSignal`. When `work`
   * has ended, this process campaigns again, and repeats `work` once it is elected. The same holds if `work` throws
   * during an outage of the store. Any other error is emitted as a warning, and rejects the call.
   */
  async lead<T>(
    name: string,
    work: (leadership: Leadership) => Promise<T> | T,
    options?: LeadOptions,
  ): Promise<T> {
    check.known('options of lead', options, ['value', 'ttl', 'timeoutMs', 'healthCheck', 'signal'])
    const given = acquireIn(check.bytes('value', options?.value ?? ''), options)
    const ask = prober(options?.healthCheck, { name })
    const claims = atOnce(() => this.#native.candidate(check.text('name', name), given, answerPing, ask))
    return untilDone(claims, Leadership, work, options?.signal)
  }
  /**
   * Runs `work` once for each tick among all replicas. `schedule` is an interval such as `30s` or `1h30m`, or a cron
   * expression of 5 or 6 fields. An error of `work` is recorded and emitted as a warning, and the job continues.
   * `signal` aborts the tick's `lostSignal` after `graceMs`, and the call rejects when `work` has ended.
   */
  async every(
    name: string,
    schedule: string,
    work: (tick: Tick) => unknown,
    options?: JobOptions,
  ): Promise<never> {
    check.known('options of every', options, [
      'timeZone',
      'missed',
      'repeat',
      'ttl',
      'timeLimitMs',
      'graceMs',
      'retries',
      'retryDelayMs',
      'signal',
    ])
    check.callable('work', work)
    const job: native.JobIn = {
      timeZone: check.maybe(options?.timeZone, (zone) => check.text('timeZone', zone)),
      missed: check.oneOf('missed', options?.missed ?? 'latest', ['latest', 'all', 'skip']),
      repeat: check.truth('repeat', options?.repeat ?? false),
      ttlMs: check.maybe(options?.ttl, (ttl) => check.ttl('ttl', ttl)),
      timeLimitMs: check.maybe(options?.timeLimitMs, (time) => check.millis('timeLimitMs', time)),
      graceMs: check.maybe(options?.graceMs, (time) => check.millis('graceMs', time)),
      retries: check.u32('retries', options?.retries ?? 0),
      retryDelayMs: check.maybe(options?.retryDelayMs, (time) => check.millis('retryDelayMs', time)),
    }
    const claims = atOnce(() =>
      this.#native.job(check.text('name', name), check.text('schedule', schedule), job),
    )
    const runTick = (tick: Tick) => tracing.spans.tick(name, tick, () => perform(work, tick))
    return this.#serve(claims, Tick, runTick, options?.signal)
  }
  /** Returns the latest run of a job; `undefined` if there is none. */
  async lastRun(name: string, options?: CallOptions): Promise<JobRun | undefined> {
    const job = check.text('name', name)
    return (await call(options, (cancel) => this.#native.lastRun(job, cancel))) ?? undefined
  }
  /**
   * Shares partitions evenly among all replicas. `work` runs for each owned partition, and starts again a second
   * after it returns or throws. A partition moves only after its work has ended, so pass `lostSignal` to all that
   * `work` awaits. `signal` aborts every `lostSignal`, and the call rejects when all work has ended.
   */
  async shards(
    name: string,
    partitions: number,
    work: (partition: Partition) => unknown,
    options?: ClaimOptions,
  ): Promise<never> {
    check.known('options of shards', options, ['ttl', 'signal'])
    check.callable('work', work)
    const ttl = check.maybe(options?.ttl, (ttl) => check.ttl('ttl', ttl))
    const claims = atOnce(() =>
      this.#native.shards(check.text('name', name), check.u32('partitions', partitions), ttl),
    )
    return this.#serve(claims, Partition, work, options?.signal)
  }
  /** Reads a prefix, and keeps a local copy of it up to date. */
  async view(prefix: Bytes, options?: CallOptions): Promise<View> {
    return new View(await call(options, (cancel) => this.#native.view(check.bytes('prefix', prefix), cancel)))
  }
  /** Adds to a 64-bit counter, and returns its new value. A missing key counts as 0; adding 0 only reads. */
  async increment(key: Bytes, by: Int64 = 1, options?: CallOptions): Promise<bigint> {
    const args = [check.bytes('key', key), check.int64('by', by)] as const
    return call(options, (cancel) => this.#native.increment(...args, cancel))
  }
  /**
   * Runs `body` as one serializable transaction, and returns its result. `body` runs again after a conflict, so it
   * must have no other effects. If it throws, nothing is written. An unknown outcome rejects with `AMBIGUOUS`.
   */
  async stm<T>(body: (tx: Stm) => Promise<T> | T, options?: CallOptions): Promise<T> {
    check.callable('body', body)
    const stm = atOnce(() => this.#native.stm())
    for (;;) {
      const result = await perform(body, new Stm(stm, options))
      if (await call(options, (cancel) => stm.commit(cancel))) return result
    }
  }
  /** Holds a barrier until any client releases it. Returns false if it was already held. */
  holdBarrier(name: string, options?: CallOptions): Promise<boolean> {
    return call(options, (cancel) => this.#native.holdBarrier(check.text('name', name), cancel))
  }
  /** Releases a barrier, and returns whether it was held. */
  releaseBarrier(name: string, options?: CallOptions): Promise<boolean> {
    return call(options, (cancel) => this.#native.releaseBarrier(check.text('name', name), cancel))
  }
  /** Waits while a barrier is held. */
  async waitBarrier(name: string, options?: WaitOptions): Promise<void> {
    check.known('options of waitBarrier', options, ['timeoutMs', 'signal'])
    const timeout = check.maybe(options?.timeoutMs, (timeout) => check.millis('timeoutMs', timeout))
    await call(options, (cancel) => this.#native.waitBarrier(check.text('name', name), timeout, cancel))
  }
  /**
   * Runs `work` when `count` participants have entered, and returns its result when all have left. `timeoutMs` limits
   * each of the two waits, and `signal` ends both. If `work` throws, the call leaves at once.
   */
  async doubleBarrier<T>(
    name: string,
    count: number,
    work: (guard: LockGuard) => Promise<T> | T,
    options?: ClaimOptions & WaitOptions,
  ): Promise<T> {
    check.known('options of doubleBarrier', options, ['ttl', 'timeoutMs', 'signal'])
    check.callable('work', work)
    const given = acquireIn(Buffer.alloc(0), options)
    const args = [check.text('name', name), check.u32('count', count), given] as const
    const held = keep(await call(options, (cancel) => this.#native.enterBarrier(...args, cancel)))
    return during(new LockGuard(held), async (guard) => {
      const result = await perform(work, guard)
      await finish(held, undefined, options)
      return result
    })
  }
  /** Appends a message to a queue, and returns its id. Rejects with `AMBIGUOUS` if the outcome is unknown. */
  async enqueue(name: string, value: Bytes, options?: CallOptions): Promise<string> {
    const args = [check.text('name', name), check.bytes('value', value)] as const
    return call(options, (cancel) => this.#native.enqueue(...args, cancel))
  }
  /**
   * Runs `work` for one message after the other, also through outages. If `work` returns, the message is acknowledged.
   * An error is recorded and emitted as a warning, and the message is delivered again, unless `work` has rejected it.
   * `signal` aborts the message's `lostSignal` after `graceMs`, and the call rejects when `work` has ended.
   */
  async consume(name: string, work: (message: Message) => unknown, options?: ConsumeOptions): Promise<never> {
    const names = ['ttl', 'retryDelayMs', 'maxAttempts', 'timeLimitMs', 'graceMs', 'signal']
    check.known('options of consume', options, names)
    check.callable('work', work)
    const claims = atOnce(() => this.#native.consumer(check.text('name', name), receiveIn(options)))
    return this.#serve(claims, Message, work, options?.signal)
  }
  /** Waits for the next message of a queue. No other client receives it while it is held. */
  async receive(name: string, options?: ReceiveOptions & WaitOptions): Promise<Message> {
    check.known('options of receive', options, ['ttl', 'timeoutMs', 'retryDelayMs', 'maxAttempts', 'signal'])
    const args = [check.text('name', name), receiveIn(options)] as const
    return new Message(keep(await call(options, (cancel) => this.#native.receive(...args, cancel))))
  }
  /** Returns the names of the configuration namespaces. */
  async configs(options?: CallOptions): Promise<string[]> {
    return call(options, (cancel) => this.#native.configs(cancel))
  }
  /** Returns each holder of the locks and other resources whose names begin with `prefix`. */
  async locks(options?: CallOptions & { prefix?: string | undefined }): Promise<LockStatus[]> {
    check.known('options of locks', options, ['prefix', 'signal'])
    const checked = check.text('prefix', options?.prefix ?? '')
    return call(options, (cancel) => this.#native.locks(checked, cancel))
  }
  /**
   * Returns the versions of a key with time and author, newest first. A `limit` of 0 means all. Not available
   * on etcd.
   */
  async history(key: Bytes, options?: CallOptions & { limit?: number | undefined }): Promise<KeyVersion[]> {
    check.known('options of history', options, ['limit', 'signal'])
    const args = [check.bytes('key', key), check.u32('limit', options?.limit ?? 0)] as const
    return call(options, (cancel) => this.#native.history(...args, cancel))
  }
  /**
   * Measures the busiest clients and prefixes of one endpoint, for up to a minute. Needs the role `root`. Not
   * available on etcd.
   */
  async top(endpoint: string, durationMs: number, options?: CallOptions): Promise<Activity> {
    const args = [check.text('endpoint', endpoint), check.millis('durationMs', durationMs)] as const
    return call(options, (cancel) => this.#native.top(...args, cancel))
  }
  /** Returns the leader of the election with this name. */
  async leader(name: string, options?: CallOptions): Promise<Leader | undefined> {
    const election = check.text('name', name)
    return (await call(options, (cancel) => this.#native.leader(election, cancel))) ?? undefined
  }
  /** Observes the leaders of the election with this name, without being a candidate. */
  observe(name: string, options?: StreamOptions): Promise<Stream<LeaderEvent>> {
    const election = check.text('name', name)
    return opened(options, (cancel) => this.#native.observe(election, cancel), leaderEvent)
  }
  /** Returns the service registry. `zone` is this process's zone, which balancers prefer. */
  registry(namespace = 'default', options?: { zone?: string | undefined }): Registry {
    check.known('options of registry', options, ['zone'])
    const zone = check.text('zone', options?.zone ?? '')
    return new Registry(this.#native.registry(check.text('namespace', namespace), zone))
  }
  /** Returns the configuration of this namespace. */
  config(namespace: string): Config {
    return new Config(this.#native.config(check.text('namespace', namespace)))
  }
}

type RunningRecipes = Map<Promise<never>, AbortSignal | undefined>
