schema: 1
id: job/a-lost-run-is-repeated-on-request
about: A runner that loses its claim is stopped. Its tick runs again only with `repeat`.
clauses: [J-2, J-4]
actors:
  a: {}
steps:
  # A last run in 1970 makes the next ticks independent of the clock.
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"3600s","tick_ms":0,"attempt":1,"runner":"","state":"succeeded","started_ms":0}'
  - actor: a
    op: client.every
    args: {name: j, schedule: 1h, missed: all, key: r/, hold: true}
    async: true
    save: once
  - {ctl: wait_until, args: {prefix: r/3600000/1, count: 1}}
  - {ctl: delete, args: {key: j/runner}}
  - {ctl: wait_until, args: {prefix: r/7200000/1, count: 1}}
  - {cancel: once}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
  - actor: a
    op: client.every
    args: {name: j, schedule: 1h, missed: all, repeat: true, key: r/, hold: true}
    async: true
    save: again
  - {ctl: wait_until, args: {prefix: r/7200000/2, count: 1}}
  - {ctl: expire, args: {prefix: j/runner}}
  - {ctl: wait_until, args: {prefix: r/7200000/3, count: 1}}
  - {ctl: keys, args: {prefix: r/}, expect: {result: {count: 4}}}
  - {cancel: again}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
