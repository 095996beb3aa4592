schema: 1
id: job/a-slow-clock-repeats-no-tick
about: A replica whose clock is behind the last recorded tick runs nothing.
clauses: [J-8]
actors:
  a: {}
steps:
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"1s","tick_ms":4000000000000,"attempt":1,"runner":"","state":"succeeded","started_ms":0}'
  - {actor: a, op: client.every, args: {name: j, schedule: 10ms, key: r/, hold: true}, async: true, save: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 1}}
  - {pending: job, for: 0.3}
  - {ctl: keys, args: {prefix: r/}, expect: {result: {count: 0}}}
  - {ctl: delete, args: {key: j/last}}
  - {ctl: wait_until, args: {prefix: r/, count: 1}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
