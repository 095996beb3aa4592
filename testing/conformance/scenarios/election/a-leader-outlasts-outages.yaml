schema: 1
id: election/a-leader-outlasts-outages
about: A leader has a name. Its work handles no error, and goes on after pauses of the store of 2, 7 and 25 s.
clauses: [C-14, E-8, M-14]
# A grant that has waited through a pause leaves a lease without keys.
leaves_leases: true
actors:
  a: {}
steps:
  - {actor: a, op: client.keep_leading, args: {name: e, key: work}, async: true, save: leader}
  - {ctl: wait_until, args: {prefix: work, count: 1}}
  - {actor: a, op: client.locks, expect: {result: [{name: e, kind: election, owner: {$has: ":"}}]}}
  - {ctl: pause, args: {member: 0}}
  - {pending: leader, for: 2}
  - {ctl: resume, args: {member: 0}}
  - {ctl: delete, args: {key: work}}
  - {actor: a, op: kv.get, args: {key: work}, eventually: {kvs: [{version: {$gt: 2}}]}, within: 60}
  - {ctl: pause, args: {member: 0}}
  - {pending: leader, for: 7}
  - {ctl: resume, args: {member: 0}}
  - {ctl: delete, args: {key: work}}
  - {actor: a, op: kv.get, args: {key: work}, eventually: {kvs: [{version: {$gt: 2}}]}, within: 60}
  - {ctl: pause, args: {member: 0}}
  - {pending: leader, for: 25}
  - {ctl: resume, args: {member: 0}}
  - {ctl: delete, args: {key: work}}
  - {actor: a, op: kv.get, args: {key: work}, eventually: {kvs: [{version: {$gt: 2}}]}, within: 60}
  - {cancel: leader}
  - {ctl: wait_until, args: {prefix: e/, count: 0}}
