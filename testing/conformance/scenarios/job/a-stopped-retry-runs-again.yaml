schema: 1
id: job/a-stopped-retry-runs-again
about: A retry that a deployment has stopped runs again, and a request for its tick skips the delay of a retry.
clauses: [J-4, J-13]
actors:
  a: {}
steps:
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"864000000s","is_stopped":true,"tick_ms":1728000000000,"attempt":2,"runner":"a:1","state":"running","started_ms":1}'
  - {actor: a, op: client.every, args: {name: j, schedule: 240000h, retries: 1, key: r/}, async: true, save: job}
  - {actor: a, op: client.last_run, args: {name: j}, eventually: {attempt: 3, state: succeeded}}
  - ctl: put
    args:
      key: j/last
      value: '{"schedule":"864000000s","retry_ms":9000000000000,"tick_ms":1728000000000,"attempt":4,"runner":"a:1","state":"failed","started_ms":1,"ended_ms":2}'
  - {ctl: put, args: {key: j/requested/1728000000000, value: ""}}
  - {actor: a, op: client.last_run, args: {name: j}, eventually: {attempt: 5, state: succeeded}}
  - {ctl: keys, args: {prefix: j/requested}, expect: {result: {count: 0}}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
