schema: 1
id: cancel/jobs-and-shards
about: Jobs and members of a group that are cancelled at random moments leave no key and no lease.
clauses: [M-4]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: random.cancel, args: {op: client.every, args: {name: j, schedule: 10ms, key: r/}}}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0, within: 10}}
  - {ctl: wait_until, args: {prefix: j/runner, count: 0, within: 10}}
  - {actor: b, op: client.every, args: {name: j, schedule: 10ms, key: held/, hold: true}, async: true, save: job}
  - {ctl: wait_until, args: {prefix: held/, count: 1}}
  - {actor: a, op: random.cancel, args: {op: client.every, args: {name: j, schedule: 10ms, key: r/}}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0, within: 10}}
  - {actor: a, op: random.cancel, args: {op: client.shards, args: {name: g, count: 4, key: a/}}}
  - {ctl: wait_until, args: {prefix: g/, count: 0, within: 10}}
  - {actor: b, op: client.shards, args: {name: g, count: 4, key: b/}, async: true, save: group}
  - {ctl: wait_until, args: {prefix: b/, count: 4}}
  - {actor: a, op: random.cancel, args: {op: client.shards, args: {name: g, count: 4, key: a/}}}
  - {ctl: wait_until, args: {prefix: g/members/, count: 1, within: 10}}
  - {ctl: wait_until, args: {prefix: g/partitions/, count: 4}}
  - {cancel: group}
  - {ctl: wait_until, args: {prefix: g/, count: 0, within: 10}}
  - {ctl: leases, args: {count: 0, within: 40}, within: 45}
