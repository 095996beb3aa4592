schema: 1
id: barrier/faults-block-no-participant
about: A participant whose response is lost counts once, and one that loses its lease does not block the others.
clauses: [B-2]
actors:
  a: {}
  b: {}
steps:
  - {actor: b, op: barrier.double, args: {name: d, count: 2, key: w/b}, async: true, save: db}
  - {ctl: wait_until, args: {prefix: d/waiters/, count: 1}, save: first}
  - {ctl: mute, args: {client: a, after: d/waiters/}}
  - {actor: a, op: barrier.double, args: {name: d, count: 2, key: w/a}, async: true, save: da}
  - {ctl: wait_until, args: {prefix: d/waiters/, count: 2}}
  - {ctl: muted, args: {client: a}}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: wait_until, args: {prefix: w/, count: 2}}
  - {ctl: delete, args: {key: w/a}}
  - {pending: da}
  - {ctl: expire, args: {prefix: $first.keys.0.key}}
  - {await: db, expect: {error: {code: {$in: [NOT_HELD, SESSION_LOST]}}}}
  - {await: da}
  - {ctl: wait_until, args: {prefix: d/, count: 0}}
