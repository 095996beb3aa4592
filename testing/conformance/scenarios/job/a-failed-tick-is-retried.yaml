schema: 1
id: job/a-failed-tick-is-retried
about: A tick that fails runs as often as the option says, before the next one.
clauses: [J-4]
actors:
  a: {}
steps:
  # Since 1970, this schedule has had two ticks. The third is in 2052.
  - {ctl: put, args: {key: j/last, value: "null"}}
  - {ctl: put, args: {key: j/created, value: "0"}}
  - actor: a
    op: client.every
    args: {name: j, schedule: 240000h, missed: all, retries: 2, retry_delay: 0.05, key: r/, fail: true}
    async: true
    save: job
  - {actor: a, op: client.last_run, args: {name: j}, eventually: {tick: 1728000000000, attempt: 3, state: failed}}
  - {pending: job, for: 0.5}
  - {ctl: keys, args: {prefix: r/}, expect: {result: {count: 6}}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
