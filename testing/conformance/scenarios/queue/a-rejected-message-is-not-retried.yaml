schema: 1
id: queue/a-rejected-message-is-not-retried
about: A message that the work rejects becomes a dead letter at its first attempt.
clauses: [Q-9]
actors:
  a: {}
steps:
  - {actor: a, op: queue.enqueue, args: {name: q, value: bad}}
  - {actor: a, op: queue.enqueue, args: {name: q, value: fine}}
  - {actor: a, op: queue.consume, args: {name: q, key: r/, retry_delay: 0}, async: true, save: consumer}
  - {ctl: wait_until, args: {prefix: q/items/, count: 0}}
  - {ctl: keys, args: {prefix: r/}, expect: {result: {keys: [{key: r/bad/1}, {key: r/fine/1}]}}}
  - {ctl: keys, args: {prefix: q/dead}, expect: {result: {keys: [{value: {$has: '"error":"'}}, {value: bad}]}}}
  - {cancel: consumer}
  - {ctl: leases, args: {count: 0}}
