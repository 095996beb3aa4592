schema: 1
id: job/one-local-time-runs-once
about: A replica leaves out a local time that one with other rules for the zone has run.
clauses: [J-6]
actors:
  a: {}
steps:
  # The last runner took Tokyo to be ten hours ahead, and so ran the first midnight of 1971 an hour early.
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"0 0 1 1 * Asia/Tokyo","offset_s":36000,"tick_ms":31500000000,"attempt":1,"runner":"",
        "state":"succeeded","started_ms":0}'
  - actor: a
    op: client.every
    args: {name: j, schedule: "0 0 1 1 *", time_zone: Asia/Tokyo, missed: all, key: r/, hold: true}
    async: true
    save: job
  - {actor: a, op: client.last_run, args: {name: j}, eventually: {tick: 63039600000, skipped: 0}}
  - {actor: a, op: kv.get, args: {key: j/last}, expect: {result: {kvs: [{value: {$has: '"offset_s":32400'}}]}}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
