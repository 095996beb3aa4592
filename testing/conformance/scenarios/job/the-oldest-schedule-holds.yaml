schema: 1
id: job/the-oldest-schedule-holds
about: A replica with another schedule stands by until the older replica has left.
clauses: [J-7]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: client.every, args: {name: j, schedule: 440000h, missed: skip, key: r/}, async: true, save: ja}
  - {ctl: wait_until, args: {prefix: j/members/, count: 1}}
  - {actor: b, op: client.every, args: {name: j, schedule: 50ms, key: r/, hold: true}, async: true, save: jb}
  - {ctl: wait_until, args: {prefix: j/members/, count: 2}}
  - {pending: jb, for: 0.3}
  - {ctl: keys, args: {prefix: r/}, expect: {result: {count: 0}}}
  - {cancel: ja}
  - {ctl: wait_until, args: {prefix: r/, count: 1}}
  - {cancel: jb}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
