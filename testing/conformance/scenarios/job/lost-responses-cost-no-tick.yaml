schema: 1
id: job/lost-responses-cost-no-tick
about: A tick runs once although the responses to the join, the claim and the result are lost.
clauses: [J-1]
actors:
  a: {}
steps:
  # A last run in 1970 makes the next ticks independent of the clock.
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"3600s","tick_ms":0,"attempt":1,"runner":"","state":"failed","started_ms":0}'
  - {ctl: mute, args: {client: a, after: j/members/}}
  - actor: a
    op: client.every
    args: {name: j, schedule: 60m, missed: all, repeat: true, key: r/, hold: true}
    async: true
    save: job
  - {ctl: wait_until, args: {prefix: j/members/, count: 1}}
  - {ctl: muted, args: {client: a}}
  - {ctl: mute, args: {client: a, after: running}}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: wait_until, args: {prefix: j/runner, count: 1}}
  - {ctl: muted, args: {client: a}}
  - {ctl: mute, args: {client: a, after: succeeded}}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: wait_until, args: {prefix: r/3600000/1, count: 1}}
  - {ctl: delete, args: {key: r/3600000/1}}
  - {ctl: wait_until, args: {prefix: j/runner, count: 0}}
  - {ctl: muted, args: {client: a}}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: wait_until, args: {prefix: r/7200000/1, count: 1}}
  - {ctl: keys, args: {prefix: r/}, expect: {result: {count: 1}}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
