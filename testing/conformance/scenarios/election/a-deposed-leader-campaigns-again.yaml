schema: 1
id: election/a-deposed-leader-campaigns-again
about: After a loss, lead opens a new session and repeats its work.
clauses: [E-8]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: client.lead, args: {name: e, value: a, key: work}, async: true, save: done}
  - {ctl: wait_until, args: {prefix: work, count: 1}}
  - {actor: b, op: election.leader, args: {name: e}, expect: {result: {value: a}}, save: first}
  - {ctl: expire, args: {prefix: e/}}
  - {actor: b, op: kv.get, args: {key: work}, eventually: {kvs: [{version: 2}]}}
  - {ctl: delete, args: {key: work}}
  - {await: done, expect: {result: {token: {$gt: $first.token}}}}
  - {actor: b, op: election.leader, args: {name: e}, expect: {result: null}}
