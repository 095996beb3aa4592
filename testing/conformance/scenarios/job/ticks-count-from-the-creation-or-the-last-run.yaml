schema: 1
id: job/ticks-count-from-the-creation-or-the-last-run
about: Neither a first run that comes late nor a change of the schedule costs a tick.
clauses: [J-3]
actors:
  a: {}
steps:
  # Since 1970, this schedule has had two ticks. The third is in 2052.
  - {ctl: put, args: {key: j/last, value: "null"}}
  - {ctl: put, args: {key: j/created, value: "0"}}
  - {actor: a, op: client.every, args: {name: j, schedule: 240000h, missed: all, key: new/}, async: true, save: first}
  - {actor: a, op: client.last_run, args: {name: j}, eventually: {tick: 1728000000000, state: succeeded}}
  - {ctl: keys, args: {prefix: new/}, expect: {result: {keys: [{key: new/1728000000000/1}, {key: new/864000000000/1}]}}}
  - {cancel: first}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"1s","tick_ms":0,"attempt":1,"runner":"","state":"succeeded","started_ms":0}'
  - {actor: a, op: client.every, args: {name: j, schedule: 240000h, key: changed/}, async: true, save: job}
  - {actor: a, op: client.last_run, args: {name: j}, eventually: {tick: 1728000000000, state: succeeded, skipped: 1}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
