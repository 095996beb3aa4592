/**
 * Client for Folkmoot and etcd: keys, watches, locks, elections, service registry, typed configuration.
 *
 * Shards, semaphores, read-write locks, barriers, queues, views, transactional memory, counters, key history,
 * activity reports, metrics and traces are experimental and may change in any release.
 *
 * @packageDocumentation
 */

export type * from './admin.js'
export type { CallOptions } from './call.js'
export type { Bytes, Int64 } from './check.js'
export {
  type BindLeases,
  Client,
  type ClientOptions,
  type SessionOptions,
  type TlsOptions,
  type WatchOptions,
} from './client.js'
export type {
  Config,
  ConfigEvent,
  ConfigItem,
  ConfigOptions,
  ConfigReader,
  ConfigSource,
  ItemValue,
  LookupOptions,
  NameKind,
  PublishOptions,
} from './config.js'
export { type Election, type Leader, type LeaderEvent, Leadership, type LeadOptions } from './election.js'
export {
  AmbiguousError,
  AuthError,
  ClosedError,
  CompactedError,
  ConfigError,
  ConflictError,
  DeadlineExceededError,
  FolkmootError,
  InvalidArgumentError,
  LockError,
  NotHeldError,
  NotLeaderError,
  OverflowError,
  RegistryError,
  SessionError,
  SessionLostError,
  TxnError,
  UnavailableError,
  WatchError,
  WouldBlockError,
} from './errors.js'
export type { FencingToken, Held, WaitOptions } from './held.js'
export {
  all,
  Compare,
  type DeleteOptions,
  type DeleteResult,
  from,
  type GetOptions,
  type GetResult,
  type Header,
  Keys,
  type KeysLike,
  type KeyValue,
  type OpResult,
  Ops,
  type PutOptions,
  type PutResult,
  prefix,
  type Relation,
  range,
  Txn,
  type TxnResult,
  type WatchBatch,
  type WatchEvent,
} from './kv.js'
export { Lifecycle, type LifecycleOptions, type RunOptions, type ServeOptions } from './lifecycle.js'
export type { LogFields, Logger } from './log.js'
export type { Parser, StandardModel } from './model.js'
export { type Contender, LockGuard, type LockOptions, type Mutex, type MutexOptions } from './mutex.js'
export type {
  ClaimOptions,
  ConsumeOptions,
  JobOptions,
  JobRun,
  Message,
  MissedTicks,
  Partition,
  ReceiveOptions,
  RunState,
  Stm,
  Tick,
  View,
  ViewSnapshot,
} from './recipes.js'
export type {
  Balancer,
  CacheOptions,
  FilterOptions,
  Health,
  HealthReport,
  Instance,
  NewInstance,
  Pick,
  Policy,
  RegisterOptions,
  Registration,
  RegistrationEvent,
  Registry,
  ServiceEvent,
} from './registry.js'
export { Session, type SessionEvents, type SessionState } from './session.js'
export type {
  Activity,
  ClientActivity,
  ItemChange,
  KeyVersion,
  LockStatus,
  PrefixActivity,
  ReaderState,
  ReaderStatus,
  Release,
  ReleaseKind,
  ReleaseState,
} from './status.js'
export { Stream, type StreamOptions } from './stream.js'
