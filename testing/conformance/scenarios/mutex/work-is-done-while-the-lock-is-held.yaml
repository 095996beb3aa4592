schema: 1
id: mutex/work-is-done-while-the-lock-is-held
about: A lock is held until the work under it ends. If the lock is lost before, the call fails at once.
clauses: [M-1, M-6, M-8]
actors:
  a: {ttl: 10}
  b: {ttl: 10}
steps:
  - {actor: a, op: mutex.run, args: {name: m, key: work}, async: true, save: done}
  - {ctl: wait_until, args: {prefix: work, count: 1}}
  - {actor: b, op: mutex.try_lock, args: {name: m}, save: gb, expect: {error: WOULD_BLOCK}}
  - {ctl: delete, args: {key: work}}
  - {await: done, expect: {result: {key: {$prefix: m/}}}}
  - {ctl: keys, args: {prefix: m/}, expect: {result: {count: 0}}}
  - {actor: a, op: mutex.run, args: {name: m, key: work}, async: true, save: done}
  - {ctl: wait_until, args: {prefix: work, count: 1}}
  - {ctl: delete, args: {prefix: m/}}
  - {await: done, expect: {error: NOT_HELD}}
  - {actor: a, op: session.check}
