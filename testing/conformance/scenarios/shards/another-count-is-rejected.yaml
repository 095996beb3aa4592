schema: 1
id: shards/another-count-is-rejected
about: A member with an invalid or different number of partitions is rejected, and leaves no key.
clauses: [G-4]
actors:
  a: {}
steps:
  - {actor: a, op: client.shards, args: {name: g, count: 0, key: a/}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: client.shards, args: {name: g, count: 4097, key: a/}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: client.shards, args: {name: g, count: 2, key: a/}, async: true, save: group}
  - {ctl: wait_until, args: {prefix: a/, count: 2}}
  - {actor: a, op: client.shards, args: {name: g, count: 3, key: b/}, expect: {error: FAILED_PRECONDITION}}
  - {ctl: wait_until, args: {prefix: g/members/, count: 1}}
  - {ctl: keys, args: {prefix: b/}, expect: {result: {count: 0}}}
  - {cancel: group}
  - {ctl: wait_until, args: {prefix: g/, count: 0}}
