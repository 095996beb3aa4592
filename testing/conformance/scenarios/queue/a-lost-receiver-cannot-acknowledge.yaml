schema: 1
id: queue/a-lost-receiver-cannot-acknowledge
about: A message whose receiver lost its lease goes to a waiting receiver, also after a compaction.
clauses: [Q-2, Q-3]
actors:
  a: {}
  b: {}
steps:
  - {actor: b, op: queue.enqueue, args: {name: q, value: one}}
  - {actor: b, op: queue.receive, args: {name: q}, save: lost}
  - {actor: a, op: queue.receive, args: {name: q}, async: true, save: again}
  - {pending: again}
  - {ctl: refuse, args: {client: a}}
  - {ctl: expire, args: {prefix: q/claims/}}
  - {ctl: put, args: {key: x, value: x}}
  - {ctl: compact}
  - {ctl: heal, args: {client: a}}
  - {await: again, expect: {result: {value: one, attempt: 2}}}
  - {actor: b, op: queue.ack, args: {handle: lost}, expect: {error: {code: {$in: [NOT_HELD, SESSION_LOST]}}}}
  - {ctl: keys, args: {prefix: q/}, expect: {result: {count: 3}}}
  - {actor: a, op: queue.ack, args: {handle: again}}
  - {ctl: wait_until, args: {prefix: q/, count: 0}}
