schema: 1
id: job/requested-ticks-run-again
about: Each requested tick runs once more, and the schedule stays where it was.
clauses: [J-13]
actors:
  a: {}
steps:
  - {ctl: put, args: {key: j/requested/1728000000000, value: ""}}
  - {ctl: put, args: {key: j/requested/864000000000, value: ""}}
  - {actor: a, op: client.every, args: {name: j, schedule: 240000h, missed: all, key: r/}, async: true, save: job}
  - {actor: a, op: client.last_run, args: {name: j}, eventually: {tick: 1728000000000, state: succeeded}}
  - {pending: job, for: 0.3}
  - {ctl: keys, args: {prefix: r/}, expect: {result: {keys: [{key: r/1728000000000/1}, {key: r/864000000000/1}]}}}
  - {ctl: keys, args: {prefix: j/runs/}, expect: {result: {count: 1}}}
  - {ctl: keys, args: {prefix: j/requested}, expect: {result: {count: 0}}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
