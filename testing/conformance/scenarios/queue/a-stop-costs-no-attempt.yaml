schema: 1
id: queue/a-stop-costs-no-attempt
about: A message whose work outlasts the grace returns at once, even after its last attempt.
clauses: [Q-7]
actors:
  a: {}
steps:
  - {actor: a, op: queue.enqueue, args: {name: q, value: hang}}
  - actor: a
    op: queue.consume
    args: {name: q, key: r/, max_attempts: 1, grace: 0.1}
    async: true
    save: consumer
  - {ctl: wait_until, args: {prefix: r/hang/1, count: 1}}
  - {cancel: consumer}
  - {actor: a, op: queue.receive, args: {name: q, max_attempts: 1}, save: message, expect: {result: {attempt: 2}}}
  - {actor: a, op: queue.ack, args: {handle: message}}
  - {ctl: wait_until, args: {prefix: q/, count: 0}}
