schema: 1
id: job/a-failure-in-an-outage-is-repeated
about: A replica with `repeat` runs a tick again whose runner has recorded a failure during an outage, even with a wrong clock.
clauses: [J-4]
actors:
  a: {}
steps:
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"3600s","tick_ms":0,"attempt":1,"runner":"","state":"failed","started_ms":0,"retry_ms":4000000000000}'
  - {actor: a, op: client.every, args: {name: j, schedule: 1h, repeat: true, key: r/, hold: true}, async: true, save: job}
  - {ctl: wait_until, args: {prefix: r/0/2, count: 1}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
