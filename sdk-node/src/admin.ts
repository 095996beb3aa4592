/** Leases, members, maintenance, users and roles. */

import type * as native from '../native.cjs'
import { type CallOptions, call } from './call.js'
import type { Int64 } from './check.js'
import * as check from './check.js'
import { withJson } from './json.js'
import { type Header, type KeysLike, keysOf } from './kv.js'
import { opened, type Stream } from './stream.js'

/** A lease that was granted. */
export interface Lease {
  id: bigint
  /** Seconds until the lease expires if it is not renewed. */
  ttl: number
}

/** Granted and remaining TTL of a lease, in seconds. */
export interface LeaseTtl {
  granted: number
  remaining: number
  /** The keys attached to the lease, if requested. */
  keys: Buffer[]
}

/** Leases that are not renewed automatically. For automatic renewal, use a session. */
export class Leases {
  readonly #native: native.Client
  /** @internal */
  constructor(client: native.Client) {
    this.#native = client
  }
  /** Grants a lease with this TTL in seconds. The store chooses the id, unless it is given. */
  async grant(ttl: number, options?: CallOptions & { id?: Int64 | undefined }): Promise<Lease> {
    check.known('options of grant', options, ['id', 'signal'])
    const time = check.ttl('ttl', ttl)
    const id = check.maybe(options?.id, (id) => check.int64('id', id))
    const lease = await call(options, (cancel) => this.#native.leaseGrant(time, id, cancel))
    return withJson({ id: lease.id, ttl: lease.ttlMs / 1000 })
  }
  /** Revokes a lease and deletes its keys. Returns whether the lease existed. */
  revoke(id: Int64, options?: CallOptions): Promise<boolean> {
    const lease = check.int64('id', id)
    return call(options, (cancel) => this.#native.leaseRevoke(lease, cancel))
  }
  /** Returns a lease's remaining TTL, or `undefined` if it does not exist. Set `keys` to list its keys too. */
  async timeToLive(
    id: Int64,
    options?: CallOptions & { keys?: boolean | undefined },
  ): Promise<LeaseTtl | undefined> {
    check.known('options of timeToLive', options, ['keys', 'signal'])
    const lease = check.int64('id', id)
    const keys = check.truth('keys', options?.keys ?? false)
    const left = await call(options, (cancel) => this.#native.leaseTtl(lease, keys, cancel))
    if (left == null) return undefined
    return { granted: left.grantedMs / 1000, remaining: left.remainingMs / 1000, keys: left.keys }
  }
  /** Renews a lease once. */
  async renew(id: Int64, options?: CallOptions): Promise<Lease> {
    const given = check.int64('id', id)
    const lease = await call(options, (cancel) => this.#native.leaseRenew(given, cancel))
    return withJson({ id: lease.id, ttl: lease.ttlMs / 1000 })
  }
  /** Returns the ids of all leases. */
  list(options?: CallOptions): Promise<bigint[]> {
    return call(options, (cancel) => this.#native.leases(cancel))
  }
}

/** A member of the store. */
export interface Member {
  id: bigint
  name: string
  /** URLs for other members. */
  peerUrls: string[]
  /** URLs for clients. */
  clientUrls: string[]
  /** Whether the member is a learner, which does not vote. */
  isLearner: boolean
}

/** The members of the store. */
export class Cluster {
  readonly #native: native.Client
  /** @internal */
  constructor(client: native.Client) {
    this.#native = client
  }
  /** Returns all members. */
  members(options?: CallOptions): Promise<Member[]> {
    return call(options, (cancel) => this.#native.members(cancel))
  }
  /** Adds a member. Start it afterwards. */
  add(peerUrls: string[], options?: CallOptions & { learner?: boolean | undefined }): Promise<Member> {
    check.known('options of add', options, ['learner', 'signal'])
    const urls = check.texts('peerUrls', peerUrls)
    const learner = check.truth('learner', options?.learner ?? false)
    return call(options, (cancel) => this.#native.memberAdd(urls, learner, cancel))
  }
  /** Removes a member permanently, and returns the remaining members. */
  remove(id: bigint, options?: CallOptions): Promise<Member[]> {
    const member = check.id('id', id)
    return call(options, (cancel) => this.#native.memberRemove(member, cancel))
  }
  /** Changes the peer URLs of a member, and returns all members. */
  update(id: bigint, peerUrls: string[], options?: CallOptions): Promise<Member[]> {
    const member = check.id('id', id)
    const urls = check.texts('peerUrls', peerUrls)
    return call(options, (cancel) => this.#native.memberUpdate(member, urls, cancel))
  }
  /** Promotes a learner to a voting member, and returns all members. */
  promote(id: bigint, options?: CallOptions): Promise<Member[]> {
    const member = check.id('id', id)
    return call(options, (cancel) => this.#native.memberPromote(member, cancel))
  }
}

/** The status of a member. */
export interface MemberStatus {
  header: Header
  version: string
  dbSizeBytes: bigint
  dbSizeInUseBytes: bigint
  /** The id of the leader that the member reports; 0 for none. */
  leader: bigint
  raftIndex: bigint
  raftTerm: bigint
  raftAppliedIndex: bigint
  /** Problems that the member reports. */
  errors: string[]
  isLearner: boolean
}

/** An alarm of a member: `no-space` if its quota is exceeded, `corrupt` if its state is corrupt. */
export interface Alarm {
  memberId: bigint
  kind: 'no-space' | 'corrupt'
}

/** Maintenance of individual members, identified by their endpoint. */
export class Maintenance {
  readonly #native: native.Client
  /** @internal */
  constructor(client: native.Client) {
    this.#native = client
  }
  /** Returns the status of the member at this endpoint. */
  status(endpoint: string, options?: CallOptions): Promise<MemberStatus> {
    const at = check.text('endpoint', endpoint)
    return call(options, (cancel) => this.#native.status(at, cancel))
  }
  /** Returns all active alarms. */
  async alarms(options?: CallOptions): Promise<Alarm[]> {
    return (await call(options, (cancel) => this.#native.alarms(cancel))) as Alarm[]
  }
  /** Clears an alarm. Returns the cleared alarm, or an empty list if it was not active. */
  async disarm(alarm: Alarm, options?: CallOptions): Promise<Alarm[]> {
    check.record('alarm', alarm)
    const memberId = check.id('memberId', alarm.memberId)
    const kind = check.oneOf('kind', alarm.kind, ['no-space', 'corrupt'])
    return (await call(options, (cancel) => this.#native.alarmDisarm({ memberId, kind }, cancel))) as Alarm[]
  }
  /** Defragments the member at this endpoint: returns unused space to its file system. */
  async defragment(endpoint: string, options?: CallOptions): Promise<void> {
    const at = check.text('endpoint', endpoint)
    await call(options, (cancel) => this.#native.defragment(at, cancel))
  }
  /** Returns the hash of the keys of the member at this endpoint, up to a revision; 0 for the latest. */
  hashKv(
    endpoint: string,
    revision: Int64 = 0,
    options?: CallOptions,
  ): Promise<{ header: Header; hash: number; compactRevision: bigint }> {
    const at = check.text('endpoint', endpoint)
    const upTo = check.int64('revision', revision)
    return call(options, (cancel) => this.#native.hashKv(at, upTo, cancel))
  }
  /** Transfers leadership to another member. The endpoint must be that of the current leader. */
  async moveLeader(endpoint: string, target: bigint, options?: CallOptions): Promise<void> {
    const at = check.text('endpoint', endpoint)
    const member = check.id('target', target)
    await call(options, (cancel) => this.#native.moveLeader(at, member, cancel))
  }
  /** Downloads a snapshot of the member at this endpoint. The last 32 bytes are its SHA-256 hash. */
  snapshot(endpoint: string, options?: CallOptions): Promise<Stream<Buffer>> {
    const at = check.text('endpoint', endpoint)
    return opened(
      options,
      (cancel) => this.#native.snapshot(at, cancel),
      (piece: Buffer) => piece,
    )
  }
}

/** A permission of a role for a range of keys. */
export interface Permission {
  read: boolean
  write: boolean
  /** The first key. */
  key: Buffer
  /** End of the range, exclusive; empty for a single key, a zero byte for no end. */
  rangeEnd: Buffer
}

/** Users and roles. Keys are full keys of the store: the client's namespace is not added. */
export class Auth {
  readonly #native: native.Auth
  /** @internal */
  constructor(auth: native.Auth) {
    this.#native = auth
  }
  /** Enables authentication; requires a user `root` with the role `root`. */
  async enable(options?: CallOptions): Promise<void> {
    await call(options, (cancel) => this.#native.enable(cancel))
  }
  /** Disables authentication. */
  async disable(options?: CallOptions): Promise<void> {
    await call(options, (cancel) => this.#native.disable(cancel))
  }
  /** Returns whether authentication is enabled. etcd supports this call since 3.5. */
  isEnabled(options?: CallOptions): Promise<boolean> {
    return call(options, (cancel) => this.#native.isEnabled(cancel))
  }
  /** Adds a user. Without a password, the user can authenticate only by certificate. */
  async userAdd(name: string, password?: string, options?: CallOptions): Promise<void> {
    const user = check.text('name', name)
    const secret = check.maybe(password, (password) => check.text('password', password))
    await call(options, (cancel) => this.#native.userAdd(user, secret, cancel))
  }
  /** Deletes a user. */
  async userDelete(name: string, options?: CallOptions): Promise<void> {
    const user = check.text('name', name)
    await call(options, (cancel) => this.#native.userDelete(user, cancel))
  }
  /** Changes the password of a user. */
  async userChangePassword(name: string, password: string, options?: CallOptions): Promise<void> {
    const user = check.text('name', name)
    const secret = check.text('password', password)
    await call(options, (cancel) => this.#native.userChangePassword(user, secret, cancel))
  }
  /** Returns the roles of a user. */
  userRoles(name: string, options?: CallOptions): Promise<string[]> {
    const user = check.text('name', name)
    return call(options, (cancel) => this.#native.userRoles(user, cancel))
  }
  /** Returns all users. */
  users(options?: CallOptions): Promise<string[]> {
    return call(options, (cancel) => this.#native.users(cancel))
  }
  /** Grants a role to a user. */
  async userGrantRole(user: string, role: string, options?: CallOptions): Promise<void> {
    const [who, what] = [check.text('user', user), check.text('role', role)]
    await call(options, (cancel) => this.#native.userGrantRole(who, what, cancel))
  }
  /** Revokes a role from a user. */
  async userRevokeRole(user: string, role: string, options?: CallOptions): Promise<void> {
    const [who, what] = [check.text('user', user), check.text('role', role)]
    await call(options, (cancel) => this.#native.userRevokeRole(who, what, cancel))
  }
  /** Adds a role. */
  async roleAdd(name: string, options?: CallOptions): Promise<void> {
    const role = check.text('name', name)
    await call(options, (cancel) => this.#native.roleAdd(role, cancel))
  }
  /** Deletes a role. */
  async roleDelete(name: string, options?: CallOptions): Promise<void> {
    const role = check.text('name', name)
    await call(options, (cancel) => this.#native.roleDelete(role, cancel))
  }
  /** Returns all roles. */
  roles(options?: CallOptions): Promise<string[]> {
    return call(options, (cancel) => this.#native.roles(cancel))
  }
  /** Grants a role permission to read or write these keys, or both. */
  async roleGrant(
    role: string,
    keys: KeysLike,
    access: 'read' | 'write' | 'read-write',
    options?: CallOptions,
  ): Promise<void> {
    const name = check.text('role', role)
    const which = keysOf('keys', keys)
    const may = check.oneOf('access', access, ['read', 'write', 'read-write'])
    await call(options, (cancel) =>
      this.#native.roleGrant(name, which, may !== 'write', may !== 'read', cancel),
    )
  }
  /** Revokes the permissions of a role for exactly these keys. */
  async roleRevoke(role: string, keys: KeysLike, options?: CallOptions): Promise<void> {
    const name = check.text('role', role)
    const which = keysOf('keys', keys)
    await call(options, (cancel) => this.#native.roleRevoke(name, which, cancel))
  }
  /** Returns the permissions of a role. */
  rolePermissions(role: string, options?: CallOptions): Promise<Permission[]> {
    const name = check.text('role', role)
    return call(options, (cancel) => this.#native.rolePermissions(name, cancel))
  }
}
