schema: 1
id: queue/a-hung-handler-ends-at-its-time-limit
about: Work that hangs is stopped, its attempt has failed, and the consumer goes on.
clauses: [Q-6]
actors:
  a: {}
steps:
  - {actor: a, op: queue.enqueue, args: {name: q, value: hang}}
  - {actor: a, op: queue.consume, args: {name: q, key: r/, max_attempts: 1, time_limit: 0.5}, async: true, save: consumer}
  - {ctl: wait_until, args: {prefix: q/dead/, count: 1}}
  - {ctl: keys, args: {prefix: q/dead-attempts/}, expect: {result: {keys: [{value: {$has: time limit}}]}}}
  - {cancel: consumer}
  - {ctl: leases, args: {count: 0}}
