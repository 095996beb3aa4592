schema: 1
id: queue/a-failing-message-is-set-aside
about: A failing message lets later ones pass, and becomes a dead letter with its error.
clauses: [Q-2, Q-4, Q-6]
actors:
  a: {}
steps:
  - {actor: a, op: queue.enqueue, args: {name: q, value: boom}}
  - {actor: a, op: queue.enqueue, args: {name: q, value: fine}}
  - {actor: a, op: queue.consume, args: {name: q, key: r/, retry_delay: 0.1, max_attempts: 2}, async: true, save: consumer}
  - {ctl: wait_until, args: {prefix: q/dead/, count: 1, value: boom}}
  - {ctl: keys, args: {prefix: r/}, expect: {result: {keys: [{key: r/boom/1}, {key: r/boom/2}, {key: r/fine/1}]}}}
  - {ctl: keys, args: {prefix: q/}, expect: {result: {keys: [{value: {$has: boom}}, {value: boom}]}}}
  - {cancel: consumer}
  - {ctl: leases, args: {count: 0}}
