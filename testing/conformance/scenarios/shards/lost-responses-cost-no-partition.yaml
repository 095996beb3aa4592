schema: 1
id: shards/lost-responses-cost-no-partition
about: A member gets its partition although responses are lost, and again after the key was deleted.
clauses: [G-1, G-3]
actors:
  a: {}
steps:
  # The encoded value of the member's key. A read comes first, which also has its prefix.
  - {ctl: mute, args: {client: a, after: "\x12\x011"}}
  - {actor: a, op: client.shards, args: {name: g, count: 1, ttl: 60, key: a/}, async: true, save: group}
  - {ctl: wait_until, args: {prefix: g/members/, count: 1}}
  - {ctl: muted, args: {client: a}}
  - {ctl: mute, args: {client: a, after: g/partitions/0}}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: wait_until, args: {prefix: g/partitions/, count: 1}}
  - {ctl: muted, args: {client: a}}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: wait_until, args: {prefix: a/, count: 1}}
  - {ctl: delete, args: {prefix: a/}}
  - {ctl: delete, args: {prefix: g/partitions/}}
  - {ctl: wait_until, args: {prefix: a/, count: 1}}
  - {cancel: group}
  - {ctl: wait_until, args: {prefix: g/, count: 0}}
