schema: 1
id: shards/a-partition-waits-for-its-owner
about: The partitions of a disconnected member move only when its lease ends. It joins again after a compaction.
clauses: [G-1, G-3]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: client.shards, args: {name: g, count: 4, ttl: 60, key: a/}, async: true, save: ga}
  - {ctl: wait_until, args: {prefix: a/, count: 4}}
  - {ctl: delete, args: {prefix: a/}}
  - {ctl: refuse, args: {client: a}}
  - {actor: b, op: client.shards, args: {name: g, count: 4, key: b/}, async: true, save: gb}
  - {ctl: wait_until, args: {prefix: g/members/, count: 2}}
  - {pending: gb, for: 0.3}
  - {ctl: keys, args: {prefix: b/}, expect: {result: {count: 0}}}
  - {ctl: expire, args: {prefix: g/partitions/}}
  - {ctl: wait_until, args: {prefix: b/, count: 4}}
  - {ctl: compact}
  - {ctl: heal, args: {client: a}}
  - {ctl: wait_until, args: {prefix: a/, count: 2}}
  - {cancel: ga}
  - {cancel: gb}
  - {ctl: wait_until, args: {prefix: g/, count: 0}}
