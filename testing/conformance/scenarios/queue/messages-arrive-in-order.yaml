schema: 1
id: queue/messages-arrive-in-order
about: Each message has one receiver at a time. A released message is delivered again, behind older ones.
clauses: [Q-1, Q-2, M-14]
actors:
  a: {}
steps:
  - {actor: a, op: queue.receive, args: {name: q, timeout: 0.3}, expect: {error: DEADLINE_EXCEEDED}}
  - {actor: a, op: queue.receive, args: {name: q}, async: true, save: first}
  - {pending: first}
  - {actor: a, op: queue.enqueue, args: {name: q, value: one}}
  - {await: first, expect: {result: {value: one, attempt: 1}}}
  - {actor: a, op: client.locks, expect: {result: [{kind: message}]}}
  - {actor: a, op: queue.enqueue, args: {name: q, value: two}}
  - {actor: a, op: queue.enqueue, args: {name: q, value: three}}
  - {actor: a, op: queue.receive, args: {name: q}, save: second, expect: {result: {value: two, attempt: 1}}}
  - {actor: a, op: queue.release, args: {handle: second}}
  - {actor: a, op: queue.receive, args: {name: q}, save: third, expect: {result: {value: three, attempt: 1}}}
  - {actor: a, op: queue.receive, args: {name: q}, save: again, expect: {result: {value: two, attempt: 2}}}
  - {actor: a, op: queue.ack, args: {handle: first}}
  - {actor: a, op: queue.ack, args: {handle: third}}
  - {actor: a, op: queue.ack, args: {handle: again}}
  - {ctl: wait_until, args: {prefix: q/, count: 0}}
