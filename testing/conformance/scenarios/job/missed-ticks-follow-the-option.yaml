schema: 1
id: job/missed-ticks-follow-the-option
about: After a long break a job runs no missed tick, the latest one, or all of them, in its time zone.
clauses: [J-3, J-6, J-14]
actors:
  a: {}
steps:
  # A last run in 1970 makes the next ticks independent of the clock.
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"1584000000s","tick_ms":0,"attempt":1,"runner":"","state":"succeeded","started_ms":0}'
  # The only missed tick was in 2020, and the next one is in 2070.
  - {actor: a, op: client.every, args: {name: j, schedule: 440000h, missed: skip, key: skip/}, async: true, save: skip}
  - {ctl: wait_until, args: {prefix: j/members/, count: 1}}
  - {pending: skip, for: 0.3}
  - {cancel: skip}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
  - {actor: a, op: client.last_run, args: {name: j}, expect: {result: {tick: 0}}}
  # A last run in 1970 makes the next ticks independent of the clock.
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"0 0 1 1 * Asia/Tokyo","tick_ms":0,"attempt":1,"runner":"","state":"succeeded",
        "started_ms":0}'
  - actor: a
    op: client.every
    args: {name: j, schedule: "0 0 1 1 *", time_zone: Asia/Tokyo, missed: all, key: all/, hold: true}
    async: true
    save: all
  - {ctl: wait_until, args: {prefix: all/31503600000/1, count: 1}}
  - {actor: a, op: client.last_run, args: {name: j}, expect: {result: {skipped: 0}}}
  - {cancel: all}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
  # A last run in 1970 makes the next ticks independent of the clock.
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"3600s","tick_ms":0,"attempt":1,"runner":"","state":"succeeded","started_ms":0}'
  - {actor: a, op: client.every, args: {name: j, schedule: 1h, key: latest/, hold: true}, async: true, save: latest}
  - {ctl: wait_until, args: {prefix: latest/, count: 1}}
  - {actor: a, op: client.last_run, args: {name: j}, expect: {result: {tick: {$gt: 1700000000000}}}}
  - {actor: a, op: client.last_run, args: {name: j}, expect: {result: {skipped: {$gt: 470000}}}}
  - {cancel: latest}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
