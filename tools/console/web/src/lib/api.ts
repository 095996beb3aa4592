/** The calls of the backend. `tools/console/src/api` implements and describes them. */

import { environment, queryOf } from './environment'

/** Any bytes as text, with `\xNN` and `\\`. */
export type Key = string
export type Range = { start: Key; end: Key | null }
export type Session = {
  user: string | null
  /** Null while the roles are unknown, for lack of a quorum. */
  is_root: boolean | null
  is_read_only: boolean
  /** Keys of the page's environment. */
  readable: Range[] | null
  writable: Range[] | null
  /** Keys of the cluster. */
  readable_environments: Range[] | null
}
export type Permission = { access: string; kind: 'all' | 'key' | 'prefix' | 'from' | 'range'; key: Key; end: Key }
export type Member = {
  id: string
  name: string
  zone: string
  role: 'voter' | 'learner' | 'observer'
  client_urls: string[]
  peer_urls: string[]
  state: 'up' | 'down' | 'unknown'
  reason: string
  status: {
    version: string
    leader: string
    term: number
    index: number
    applied_index: number
    revision: number
    size_bytes: number
    quota_bytes: number
    /** Null on etcd. */
    disk_free_bytes: number | null
    /** With less free space, the disk counts as full. */
    disk_reserved_bytes: number | null
  } | null
}
export type Cluster = {
  members: Member[]
  alarms: { member: string; kind: string }[]
}
export type Subject = {
  kind: 'service' | 'host' | 'config' | 'job' | 'election' | 'lock' | 'shards' | 'queue' | 'link' | 'store'
  /** Only services and hosts have one. */
  namespace?: string
  name: string
}
export type Problem = {
  kind: string
  subject: Subject
  /** Absent outside environments, and for the cluster's own problems. */
  environment?: string
  instance?: string
  since_ms: number | null
  cause: string
  next_step: string
  command: string
  revision: number
  is_dismissed: boolean
  severity: 'warning' | 'critical'
  /** A command that changes the cluster, and when to use it. */
  remedy?: { condition: string; command: string } | null
  /** The problems that this one has caused. They aren't listed on their own. */
  effects?: Problem[]
}
export type TimelineEvent = {
  time_ms: number | null
  revision: number
  kind: string
  subject: Subject
  instance?: string | null
  text: string
  author: string
  is_bad: boolean
  /** The number of earlier events that this one replaces. */
  folded: number
  crash_loop: { crashes: number; since_ms: number | null } | null
}
export type Run = {
  attempt: number
  runner: string
  state: 'running' | 'succeeded' | 'failed' | 'interrupted'
  error: string | null
  started_ms: number
  ended_ms: number | null
  /** The ticks that were dropped right before this run. */
  skipped: number
}
export type Job = {
  schedule: string | null
  next_ms: number | null
  replicas: number
  is_paused: boolean
  is_requested: boolean
  /** Newest first. A list has only the last one. */
  runs: Run[]
}
export type QueueCounts = { messages: number; held: number; retrying: number; dead: number }
export type Message = {
  id: Key
  state: 'ready' | 'held' | 'retrying' | 'dead'
  size_bytes: number
  /** Null if the value looks like a secret. */
  excerpt: string | null
  attempts: number
  since_ms: number | null
  error: string | null
}
export type Histogram = { seconds: number; buckets: Record<string, number> }
export type Traffic = {
  address: string
  user: string
  calls: number
  sent_bytes: number
  connections: number
  watches: number
}
export type Activity = {
  member: string
  counters: { reads: number; writes: number; requests: Histogram; syncs: Histogram } | null
  clients: Traffic[] | null
}
export type Service = {
  namespace: string
  name: string
  up: number
  degraded: number
  down: number
  paused: number
  versions: string[]
  zones: string[]
}
export type HealthCounts = Pick<Service, 'up' | 'degraded' | 'down' | 'paused'>
/** A service with its instances, which are null if they weren't read. */
export type ServiceNode = { service: Subject; health: HealthCounts | null }
/** The ends of a call are positions in `services`. */
export type ServiceMap = { services: ServiceNode[]; calls: { from: number; to: number }[]; gaps: string[] }
export type ServiceSummary = {
  /** The service, and all that belongs to it. */
  subjects: Subject[]
  problems: Problem[]
  jobs: { name: string; state: Job }[]
  elections: { name: string; leader: string | null }[]
  callers: ServiceNode[]
  callees: ServiceNode[]
  gaps: string[]
}
export type HealthHistory = {
  samples: { time_ms: number; healthy: number; draining: number; failed: number }[]
  crashes_ms: number[]
}
export type Health = 'STARTING' | 'UP' | 'DEGRADED' | 'DRAINING' | 'DOWN' | 'MAINTENANCE'
export type Host = {
  namespace: string
  name: string
  address: string
  has_agent: boolean
  /** `DRAINING` means that the agent was stopped. */
  health: Health
  reason: string
  since_ms: number | null
}
export type Instance = {
  id: string
  service: string
  addr: string
  port: number
  weight: number
  health: Health
  version: string
  zone: string
  tags: string[]
  reason?: string
  since_ms?: number
  node?: string
  checks?: { id: string; name: string; status: Health }[]
}
export type Lock = {
  name: string
  kind:
    | 'lock'
    | 'election'
    | 'read'
    | 'write'
    | 'semaphore'
    | 'job'
    | 'partition'
    | 'shards'
    | 'message'
    | 'barrier'
    | 'blocked'
    | 'oversized'
  key: Key
  holder: string
  instance: string | null
  /** 0 without a holder: a job is idle, or a barrier is not full. */
  token: number
  since_ms: number | null
  lease: { left_s: number; ttl_s: number } | null
  waiter_count: number
  /** A group of shards has one waiter for each owned partition, and lists its owners here. */
  waiters: string[]
}
export type Holding = Pick<Lock, 'kind' | 'name' | 'since_ms' | 'token'> & { pid: number }
export type InstanceActivity = {
  registrations: {
    service: Subject
    id: string
    instance: string
    address: string
    version: string
    health: Health
    reason: string
    workers: { pid: number; health: Health; reason: string }[]
  }[]
  holdings: Holding[]
  readers: (Pick<Reader, 'release' | 'state' | 'reason'> & { namespace: string; pid: number | null })[]
  /** What wasn't searched, in sentences. */
  gaps: string[]
}
/** A deletion has no size. A hidden version has no value. */
export type Version = {
  revision: number
  time_ms: number | null
  author: string
  lease: string | null
  size_bytes: number | null
  value: string | null
}
export type Match = { key: Key; excerpt: string | null }
export type Release = {
  number: number
  kind: string
  target: string
  time_ms: number | null
  author: string
  stated_author: string
  state: 'pending' | 'stable' | 'failed'
  rejected_by: string
  reason: string
  message: string
  paths: string[]
}
export type Reader = {
  id: string
  user: string
  process: string
  labels: Record<string, string>
  release: number
  state: 'current' | 'lagging' | 'rejected' | 'gone'
  reason: string
}
export type Configuration = {
  items: {
    path: string
    text: string
    is_hidden: boolean
    is_staged: boolean
    is_encrypted: boolean
    is_binary: boolean
  }[]
  /** The items that the rollout removes. */
  staged_removals: string[]
  /** Whether its secrets must be encrypted before they reach a member. */
  has_recipients: boolean
  revision: number
  /** `***` if it is hidden. */
  schema: string | null
  state: string
  releases: Release[]
  rollout: Release | null
  readers: Reader[]
  /** Whether one of them reports a model. */
  has_model: boolean
}
export type Setting = {
  name: string
  /** Set if the setting is listed once for each set of profiles. */
  profiles: string[] | null
  is_in_profile: boolean
  kind: 'text' | 'integer' | 'number' | 'boolean' | 'choice' | 'document'
  /** Empty if no model declares it. */
  type: string
  choices: string[]
  description: string
  default: string | null
  is_required: boolean
  is_secret: boolean
  published: string | null
  is_inherited: boolean
  is_rejected: boolean
  running: { value: string | null; readers: number; is_outdated: boolean }[]
  /** The JSON item that can hold a list or a map. */
  item: string | null
}
export type ConfigurationState = {
  release: Pick<Release, 'number' | 'message' | 'time_ms' | 'author'> | null
  /** The readers of the rollout in progress. */
  rollout: string | null
  readers: number
  lagging: number
  rejecting: number
}
export type ConfigurationValue = {
  name: string
  text: string
  item: string
  document: number
  profile: string | null
  is_staged: boolean
  is_removed: boolean
  is_editable: boolean
}
export type ItemChange = { path: string; before: string | null; after: string | null }
export type Audience = { labels: Record<string, string>; percent?: number }
export type Publication = Audience & {
  namespace: string
  items: Record<string, string | null>
  value?: { item?: string; path: string; profile: string | null; text: string | null }
  schema?: string
  based_on: number
  message: string
  /** Publishes in spite of the readers' models, which otherwise refuse with `REJECTED`. */
  force?: boolean
}

type Rows<T> = { rows: T[]; unreadable: number; is_partial: boolean; is_loading: boolean; has_only_counts: boolean }
/** The first names that match a filter, each with its state or the reason why that could not be read. */
type States<T> = { rows: { name: string; state: T | null; error: string | null }[]; omitted: number }
type Action = { action: string } & Record<string, string | boolean>

/** The arguments and the result of each call. */
export type Calls = {
  login: [{ user: string; password: string }, null]
  issuers: [object, string[]]
  /** Returns the address of the issuer's page. */
  'login-start': [{ issuer: string; folder: string }, string]
  /** Returns the key for renewals, if the issuer allows them. */
  'login-finish': [{ issuer: string; query: string }, string | null]
  /** Returns the milliseconds until the next renewal; null if there is nothing to renew. */
  'login-renew': [{ key: string | null }, number | null]
  logout: [{ key: string | null }, null]
  'access/session': [object, Session]
  'access/list': [
    { only: string | null },
    {
      users: { name: string; roles: string[] }[]
      roles: { name: string; permissions: Permission[] }[]
      tokens: { name: string; created_by: string; warns_ms: number; expires_ms: number; last_used_ms: number }[]
    },
  ]
  'access/explain': [{ user: string; key: Key }, { role: string; permission: Permission }[]]
  'access/change': [Action, null]
  /** Returns the secret. */
  'access/create_token': [{ name: string; role: string; days: number }, string]
  'cluster/ping': [object, null]
  'cluster/status': [object, Cluster]
  'cluster/activity': [{ with_clients: boolean }, Activity[]]
  'cluster/change': [Action, null]
  'config/list': [object, { names: string[]; is_partial: boolean }]
  'config/states': [{ filter: string }, States<ConfigurationState>]
  'config/values': [{ namespace: string; reveal: boolean }, { values: ConfigurationValue[]; is_partial: boolean }]
  'config/settings': [
    { namespace: string; reveal: boolean },
    { settings: Setting[]; has_model: boolean; is_partial: boolean },
  ]
  'config/get': [{ namespace: string; reveal: boolean }, Configuration]
  'config/diff': [{ namespace: string; before?: number; after: number; reveal: boolean }, ItemChange[]]
  'config/review': [
    { namespace: string; action: 'promote' | 'abort' | 'undo' | { rollback: number }; reveal: boolean },
    ItemChange[],
  ]
  'config/preview': [Publication, null]
  'config/publish': [Publication, Release | null]
  'config/delete': [{ namespace: string; seen: string }, null]
  'config/conclude': [
    {
      namespace: string
      seen: string
      message: string
      action: 'promote' | 'abort' | 'undo' | 'retry' | { rollback: number }
    },
    Release | null,
  ]
  'environments/list': [{ ranges: Range[] | null }, { names: string[]; is_partial: boolean }]
  'events/list': [
    {
      seconds: number
      since_ms?: number
      until_ms?: number
      with_releases?: boolean
      selector: string | null
      /** Further selectors. */
      also?: string[]
      instance?: string
      only_failures?: boolean
      is_unfolded?: boolean
    },
    { events: TimelineEvent[]; omitted: number; gap: string | null; until_ms: number },
  ]
  'instances/get': [{ id: string }, InstanceActivity]
  'jobs/list': [{ filter: string }, States<Job>]
  'jobs/get': [{ name: string }, { state: Job | null }]
  'jobs/change': [{ name: string; action: 'run' | 'pause' | 'resume' | 'delete' }, null]
  'keys/changed': [{ prefix: Key; after: number }, number]
  'keys/list': [{ prefix: Key; from: Key | null }, { children: Key[]; next: Key | null }]
  'keys/search': [
    { prefix: Key; from: Key | null; text: string },
    { matches: Match[]; next: Key | null; keys: number; bytes: number },
  ]
  'keys/history': [
    { key: Key; until: number; reveal: boolean },
    { versions: Version[]; end: 'limit' | 'compaction' | 'start'; is_hidden: boolean },
  ]
  'keys/write': [{ key: Key; based_on: number; change: 'delete' | { put: string } | { restore: number } }, null]
  'locks/list': [{ prefix: string; each_partition: boolean }, { locks: Lock[]; is_partial: boolean }]
  'locks/release': [{ key: Key; token: number }, null]
  'problems/list': [
    { prefix: string; without_services: boolean },
    { problems: Problem[]; omitted: number; is_loading: boolean },
  ]
  'problems/change': [
    { action: 'dismiss' | 'restore' } & Pick<Problem, 'kind' | 'severity' | 'subject' | 'revision'>,
    null,
  ]
  'queues/list': [{ filter: string }, States<QueueCounts>]
  'queues/get': [{ name: string }, { counts: QueueCounts; oldest: Message[] }]
  'queues/message': [{ name: string; id: Key; reveal: boolean }, Message & { value: string | null }]
  'queues/change': [{ name: string; action: 'retry' | 'delete'; ids: Key[] }, null]
  'service_page/get': [{ namespace: string; service: string }, ServiceSummary]
  /** The `health` is null on etcd. */
  'service_page/history': [
    { namespace: string; service: string; hours: number; configs: string[] },
    { health: HealthHistory | null; releases: TimelineEvent[] },
  ]
  'service_page/map': [object, ServiceMap]
  'services/weigh': [{ namespace: string; service: string; id: string; weight: number }, null]
  'services/hosts': [object, { rows: Host[]; unreadable: number; is_partial: boolean }]
  'services/list': [object, Rows<Service>]
  /** Each row is an `Instance` as JSON. */
  'services/instances': [{ namespace: string; service: string }, Rows<string>]
  'services/drain': [{ namespace: string; service: string; id: string; undo: boolean }, Instance | null]
  'services/on_host': [{ namespace: string; host: string }, Rows<string>]
  'services/maintenance': [{ namespace: string; host: string; enable: boolean; reason: string }, null]
}

/** A failed call, with a code of the SDKs, or `UNREACHABLE` if the backend did not respond. */
export class Failure extends Error {
  constructor(
    readonly code: string,
    message: string,
    readonly maybeApplied = false,
  ) {
    super(message)
  }

  static of(error: unknown): Failure {
    return error instanceof Failure
      ? error
      : new Failure('INVALID_ARGUMENT', error instanceof Error ? error.message : String(error))
  }
}

/** Longer than the backend's own timeouts. */
const TIMEOUT_MS = 45_000

export async function post<N extends keyof Calls>(
  name: N,
  args: Calls[N][0],
  signal?: AbortSignal,
): Promise<Calls[N][1]> {
  let response: Response, text: string
  try {
    const signals = [AbortSignal.timeout(TIMEOUT_MS), ...(signal ? [signal] : [])]
    response = await fetch(`api/${name}${name.includes('/') ? queryOf(environment()) : ''}`, {
      method: 'POST',
      body: JSON.stringify(args),
      signal: AbortSignal.any(signals),
      // The browser must receive these cookies even if the tab is closed.
      keepalive: name === 'login-renew' || name === 'logout',
    })
    text = await response.text()
  } catch {
    throw new Failure('UNREACHABLE', `no response from ${location.host}`)
  }
  // The member's own checks, and proxies, respond with text.
  if (!response.headers.get('content-type')?.startsWith('application/json')) {
    throw new Failure(response.status < 500 ? 'INVALID_ARGUMENT' : 'UNREACHABLE', text.slice(0, 300))
  }
  const result = JSON.parse(text)
  if (!response.ok) throw new Failure(result.code, result.message, result.maybe_applied)
  return result
}
