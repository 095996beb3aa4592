schema: 1
id: job/a-hung-run-ends-at-its-time-limit
about: A run that hangs is stopped and recorded as failed, and the job goes on.
clauses: [J-10, J-12, M-15]
actors:
  a: {}
steps:
  - actor: a
    op: client.every
    args: {name: j, schedule: 100ms, time_limit: 0.5, key: r/, hold: true}
    async: true
    save: job
  - {actor: a, op: kv.get, args: {key: j/runs/1}, eventually: {kvs: [{value: {$has: '"error":"run exceeded'}}]}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
  - {ctl: keys, args: {prefix: .folkmoot/}, expect: {result: {keys: [{key: .folkmoot/recipes/j/job}]}}}
