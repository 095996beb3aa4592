schema: 1
id: environment/each-runs-its-own-jobs-and-shards
about: The same job and the same partitions run in two environments at once.
clauses: [C-22]
actors:
  a: {environment: prod}
  b: {environment: staging}
steps:
  - {actor: a, op: client.every, args: {name: j, schedule: 1s, key: r/, hold: true}, async: true, save: ja}
  - {ctl: wait_until, args: {prefix: .folkmoot/environments/prod/r/, count: 1}}
  - {actor: b, op: client.last_run, args: {name: j}, expect: {result: null}}
  - {actor: b, op: client.every, args: {name: j, schedule: 1s, key: r/, hold: true}, async: true, save: jb}
  - {ctl: wait_until, args: {prefix: .folkmoot/environments/staging/r/, count: 1}}
  - {actor: a, op: client.shards, args: {name: s, count: 2, key: p/}, async: true, save: sa}
  - {actor: b, op: client.shards, args: {name: s, count: 2, key: p/}, async: true, save: sb}
  - {ctl: wait_until, args: {prefix: .folkmoot/environments/prod/p/, count: 2}}
  - {ctl: wait_until, args: {prefix: .folkmoot/environments/staging/p/, count: 2}}
  - {ctl: keys, args: {prefix: .folkmoot/recipes/}, expect: {result: {count: 0}}}
  - {cancel: ja}
  - {cancel: jb}
  - {cancel: sa}
  - {cancel: sb}
  - {ctl: wait_until, args: {prefix: .folkmoot/environments/prod/s/members/, count: 0}}
  - {ctl: wait_until, args: {prefix: .folkmoot/environments/staging/s/members/, count: 0}}
