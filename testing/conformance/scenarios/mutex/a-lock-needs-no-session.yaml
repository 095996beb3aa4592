schema: 1
id: mutex/a-lock-needs-no-session
about: A lock of the client waits again after its key is deleted, and no wait leaves a key or a lease.
clauses: [M-4, M-11, M-13]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: client.lock, args: {name: m}, save: first}
  - {actor: b, op: client.lock, args: {name: m, timeout: 0.3}, expect: {error: DEADLINE_EXCEEDED}}
  - {ctl: wait_until, args: {prefix: m/, count: 1}}
  - {actor: b, op: client.lock, args: {name: m}, async: true, save: second}
  - {ctl: wait_until, args: {prefix: m/, count: 2}}
  - {ctl: delete, args: {prefix: m/}}
  - {await: second, expect: {result: {token: {$gt: $first.token}}}}
  - {actor: a, op: mutex.unlock, args: {handle: first}, expect: {result: {held: false}}}
  - {actor: b, op: mutex.unlock, args: {handle: second}, expect: {result: {held: true}}}
  - {actor: a, op: client.with_lock, args: {name: m, key: work}, async: true, save: done}
  - {ctl: wait_until, args: {prefix: work, count: 1}}
  - {ctl: expire, args: {prefix: m/}}
  - {await: done, expect: {error: {code: {$in: [NOT_HELD, SESSION_LOST]}}}}
  - {actor: a, op: client.with_lock, args: {name: m, key: work, nested: true}, expect: {error: FAILED_PRECONDITION}}
  - {ctl: keys, args: {prefix: m/}, expect: {result: {count: 0}}}
