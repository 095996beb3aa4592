schema: 1
id: queue/lost-responses-duplicate-no-message
about: A message is delivered and removed once although the response to each step is lost.
clauses: [Q-1, Q-3]
actors:
  a: {}
steps:
  - {ctl: put, args: {key: q/items/known, value: payload}}
  - {ctl: mute, args: {client: a, after: q/claims/known}}
  - {actor: a, op: queue.receive, args: {name: q, ttl: 60}, async: true, save: message}
  - {ctl: wait_until, args: {prefix: q/claims/, count: 1}}
  - {ctl: muted, args: {client: a}}
  - {ctl: drop_streams, args: {client: a}}
  - {await: message, expect: {result: {value: payload, attempt: 1}}}
  - {ctl: mute, args: {client: a, after: q/items/known}}
  - {actor: a, op: queue.ack, args: {handle: message}, async: true, save: acked}
  - {ctl: wait_until, args: {prefix: q/, count: 0}}
  - {ctl: muted, args: {client: a}}
  - {ctl: drop_streams, args: {client: a}}
  - {await: acked}
  # The shared session ends shortly after its last receiver, and long before its TTL.
  - {ctl: leases, args: {count: 0, within: 10}}
