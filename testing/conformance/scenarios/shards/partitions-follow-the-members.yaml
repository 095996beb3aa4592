schema: 1
id: shards/partitions-follow-the-members
about: A new member takes half of the partitions, the others stay, and all move when a member leaves.
clauses: [G-1, G-2, G-3, M-14]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: client.shards, args: {name: g, count: 4, key: a/}, async: true, save: ga}
  - {ctl: wait_until, args: {prefix: a/, count: 4}}
  - {ctl: delete, args: {prefix: a/}}
  - {actor: b, op: client.shards, args: {name: g, count: 4, key: b/}, async: true, save: gb}
  - {ctl: wait_until, args: {prefix: b/, count: 2}}
  - {ctl: keys, args: {prefix: g/partitions/}, expect: {result: {count: 4}}}
  - {actor: b, op: client.locks, expect: {result: {$has: {kind: partition}}}}
  # The work of the partitions that stayed did not start again.
  - {ctl: keys, args: {prefix: a/}, expect: {result: {count: 0}}}
  - {cancel: ga}
  - {ctl: wait_until, args: {prefix: b/, count: 4}}
  - {cancel: gb}
  - {ctl: wait_until, args: {prefix: g/, count: 0}}
