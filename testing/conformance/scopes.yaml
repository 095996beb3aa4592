# The SDKs that offer only a part of the contract. A scenario that is not excluded here must pass.
go:
  # These operations prepare or inspect the store. The Rust actor executes them for a Go actor.
  delegated:
    - client.configs
    - client.locks
    - config.abort
    - config.diff
    - config.get
    - config.history
    - config.promote
    - config.publish
    - config.readers
    - config.rollback
    - config.set_schema
    - config.wait
  # By id, or by folder.
  excluded:
    barrier/: &barriers barriers and queues are left to etcd's client
    queue/: *barriers
    cancel/barriers-and-queues: *barriers
    environment/queues-and-barriers-are-separate: *barriers
    stm/: &stm optimistic transactions are left to etcd's client
    cancel/views-and-transactions: *stm
    rwlock/: &shared the SDK has no read-write locks and no semaphores
    semaphore/: *shared
    cancel/shared-locks: *shared
    config/a-release-is-checked-and-rolled-back: &publishing publishing is left to the command line
    config/a-path-changes-one-value: *publishing
    config/a-wait-needs-a-reader: *publishing
    config/an-invalid-publication-is-rejected: *publishing
    config/two-writers-do-not-overwrite-each-other: *publishing
ruby:
  delegated: []
  excluded:
    registry/a-caller-starts-from-its-cache: &cache the SDK gets fixes only, and caches no instances
    registry/cached-instances-have-a-maximum-age: *cache
    registry/a-denied-login-gets-no-cached-instances: *cache
    election/an-unhealthy-leader-resigns: the SDK gets fixes only, and its leaders have no health check
    job/a-failed-tick-is-retried: &retries the SDK gets fixes only, and its jobs have no retries
    job/a-stopped-retry-runs-again: *retries
    queue/a-rejected-message-is-not-retried: &handlers the SDK gets fixes only, and its consumers lack these options
    queue/a-hung-handler-ends-at-its-time-limit: *handlers
    queue/a-stop-costs-no-attempt: *handlers
