schema: 1
id: cancel/shared-locks
about: Semaphores and read-write locks that are cancelled at random moments leave no key and no lease.
clauses: [M-4]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: random.cancel, args: {op: client.lock, args: {name: m, mode: read}, release: mutex.unlock}}
  - {actor: a, op: random.cancel, args: {op: client.lock, args: {name: m, mode: write}, release: mutex.unlock}}
  - actor: a
    op: random.cancel
    args: {op: client.lock, args: {name: m, mode: semaphore, limit: 2}, release: mutex.unlock}
  - {ctl: wait_until, args: {prefix: m/, count: 0, within: 10}}
  - {actor: b, op: client.lock, args: {name: m}, save: held}
  - {actor: a, op: random.cancel, args: {op: client.lock, args: {name: m, mode: read}, release: mutex.unlock}}
  - {actor: a, op: random.cancel, args: {op: client.lock, args: {name: m, mode: write}, release: mutex.unlock}}
  - actor: a
    op: random.cancel
    args: {op: client.lock, args: {name: m, mode: semaphore, limit: 2}, release: mutex.unlock}
  - {ctl: wait_until, args: {prefix: m/, count: 1, within: 10}}
  - {actor: b, op: mutex.unlock, args: {handle: held}, expect: {result: {held: true}}}
  - {ctl: leases, args: {count: 0, within: 40}, within: 45}
