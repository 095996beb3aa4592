/** Releases and readers of configurations, held locks, versions of keys, and the activity of members. */

import type { Contender } from './mutex.js'

/** The cause of a release. Plain puts and deletions of items are `outside`. */
export type ReleaseKind = 'publish' | 'rollback' | 'rollout' | 'promote' | 'abort' | 'schema' | 'outside'

/** What the readers have found out about a release. */
export type ReleaseState = 'pending' | 'stable' | 'failed'

/** A reader's response to the newest configuration. */
export type ReaderState = 'current' | 'lagging' | 'rejected' | 'gone'

/** One numbered change of a configuration. */
export interface Release {
  /** Position in the history of the namespace, from 1. */
  number: number
  kind: ReleaseKind
  /** The readers of a rollout, such as `zone=eu 10%`, or the release that a rollback restored; else empty. */
  target: string
  /** Time of the release, in milliseconds since 1970. A change from outside has none on etcd. */
  timeMs?: number | undefined
  /** The user that the store has authenticated. Without a login, and on etcd, the stated author. */
  author: string
  /** Beside an authenticated author: `FOLKMOOT_AUTHOR` of the publisher, or `user@host`. Else empty. */
  statedAuthor: string
  /** The publisher's description. */
  message: string
  /** Paths of the changed items. */
  paths: string[]
  /** Revision of the store that contains the release. */
  revision: bigint
  state: ReleaseState
  /** Id of the reader that has rejected it; else empty. */
  rejectedBy: string
  /** That reader's reason. */
  reason: string
}

/** An item that differs between two releases. If only hidden parts differ, both texts are equal. */
export interface ItemChange {
  path: string
  /** The earlier text; `undefined` if the item was added. */
  before?: string | undefined
  /** The later text; `undefined` if the item was removed. */
  after?: string | undefined
}

/** The report of a reader. */
export interface ReaderStatus {
  id: string
  /** The user that the store has authenticated; empty without a login, and on etcd. */
  user: string
  /** Instance id and process id, as `instance:pid`. */
  process: string
  labels: Record<string, string>
  /** The release that it runs; 0 for none. */
  release: number
  /** Its response to the newest configuration. */
  state: ReaderState
  /** Reason for a rejection; else empty. */
  reason: string
}

/** One change of a key. */
export interface KeyVersion {
  revision: bigint
  /** The value; `undefined` for a deletion. */
  value?: Buffer | undefined
  /** Lease of the key, or of the deleted key; 0 for none. */
  lease: bigint
  /** Time on the leader, in milliseconds since 1970; `undefined` if time and author were not recorded. */
  timeMs?: number | undefined
  /** The authenticated user; empty without authentication. */
  user: string
  /** IP address of the client; empty for the expiry of a lease, and for a Unix socket. */
  address: string
}

/** One holder of a lock or of another held resource. */
export interface LockStatus {
  /** Name of the resource. */
  name: string
  holder: Contender
  /**
   * Time at which it became first in the queue, in milliseconds since 1970; `undefined` on etcd. If that part
   * of the history is compacted, this is the time at which it joined the queue.
   */
  sinceMs?: number | undefined
  /** The other contenders, in the order of the queue. */
  waiters: Contender[]
  /**
   * `lock`, `election`, `read`, `write`, `semaphore`, `job`, `partition`, `message`, `barrier`, `blocked` or
   * `oversized`.
   */
  kind: string
}

/** The connections from one address with one user. */
export interface ClientActivity {
  /** IP address; empty for a Unix socket. */
  address: string
  /** The authenticated user, or empty. */
  user: string
  calls: number
  receivedBytes: number
  sentBytes: number
  /** Connections that are open at the end. */
  connections: number
  /** Watches that are open at the end. */
  watches: number
}

/** The requests to one prefix. A transaction counts for its first key. */
export interface PrefixActivity {
  /** Up to two leading directories, or a key without any. Empty for the prefixes beyond the first 4,096. */
  prefix: string
  reads: number
  writes: number
  /** Size of the write requests. */
  writtenBytes: number
}

/** The load on a member: up to 100 clients and prefixes, busiest first. */
export interface Activity {
  clients: ClientActivity[]
  prefixes: PrefixActivity[]
}
