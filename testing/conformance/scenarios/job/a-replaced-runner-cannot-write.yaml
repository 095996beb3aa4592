schema: 1
id: job/a-replaced-runner-cannot-write
about: A runner whose lease ends during a pause cannot record its run over that of its successor.
clauses: [J-2, J-4]
actors:
  a: {}
  b: {}
steps:
  # A last run in 1970 makes the next ticks independent of the clock.
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"3600s","tick_ms":0,"attempt":1,"runner":"","state":"succeeded","started_ms":0}'
  - actor: a
    op: client.every
    args: {name: j, schedule: 1h, missed: all, repeat: true, key: r/, hold: true}
    async: true
    save: ja
  - {ctl: wait_until, args: {prefix: r/3600000/1, count: 1}}
  - actor: b
    op: client.every
    args: {name: j, schedule: 1h, missed: all, repeat: true, key: r/, hold: true}
    async: true
    save: jb
  - {ctl: wait_until, args: {prefix: j/members/, count: 2}}
  - {actor: a, process: pause}
  - {ctl: delete, args: {key: r/3600000/1}}
  - {ctl: expire, args: {prefix: j/runner}}
  - {ctl: wait_until, args: {prefix: r/3600000/2, count: 1}}
  - {actor: a, process: resume}
  - {ctl: wait_until, args: {prefix: j/members/, count: 2}}
  - {actor: b, op: client.last_run, args: {name: j}, expect: {result: {tick: 3600000, attempt: 2, state: running}}}
  - {cancel: ja}
  - {cancel: jb}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
