schema: 1
id: job/a-failure-is-recorded
about: An error of the work is recorded, and the job goes on.
clauses: [J-5]
actors:
  a: {}
steps:
  # A last run in 1970 makes the next ticks independent of the clock.
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"864000000s","tick_ms":0,"attempt":1,"runner":"","state":"succeeded","started_ms":0}'
  # Two ticks have passed, and the third is in 2052.
  - actor: a
    op: client.every
    args: {name: j, schedule: 240000h, missed: all, key: r/, fail: true}
    async: true
    save: job
  - actor: a
    op: client.last_run
    args: {name: j}
    eventually: {tick: 1728000000000, state: failed, error: {$has: boom}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
