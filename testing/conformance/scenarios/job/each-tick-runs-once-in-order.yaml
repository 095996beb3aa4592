schema: 1
id: job/each-tick-runs-once-in-order
about: Two replicas run each tick once and in order, and no run starts during another.
clauses: [J-1, J-3, J-5, M-14]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: client.last_run, args: {name: j}, expect: {result: null}}
  # A last run in 1970 makes the next ticks independent of the clock.
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"3600s","tick_ms":0,"attempt":1,"runner":"","state":"succeeded","started_ms":0}'
  - {actor: a, op: client.every, args: {name: j, schedule: 1h, missed: all, key: r/, hold: true}, async: true, save: ja}
  - {ctl: wait_until, args: {prefix: r/3600000/1, count: 1}}
  - {actor: b, op: client.every, args: {name: j, schedule: 1h, missed: all, key: r/, hold: true}, async: true, save: jb}
  - {ctl: wait_until, args: {prefix: j/members/, count: 2}}
  - {actor: b, op: client.last_run, args: {name: j}, expect: {result: {tick: 3600000, attempt: 1, state: running}}}
  - {actor: b, op: client.locks, expect: {result: [{name: j, kind: job}]}}
  - {ctl: keys, args: {prefix: r/}, expect: {result: {count: 1}}}
  - {cancel: ja}
  - {ctl: wait_until, args: {prefix: r/7200000/1, count: 1}}
  - {ctl: delete, args: {key: r/7200000/1}}
  - {ctl: wait_until, args: {prefix: r/10800000/1, count: 1}}
  - {ctl: keys, args: {prefix: r/}, expect: {result: {keys: [{key: r/10800000/1}, {key: r/3600000/1}]}}}
  - {cancel: jb}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
  - {actor: a, op: client.last_run, args: {name: j}, expect: {result: {tick: 10800000, state: interrupted}}}
