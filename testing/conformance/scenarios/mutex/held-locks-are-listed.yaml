schema: 1
id: mutex/held-locks-are-listed
about: The list of locks has each holder, whose default owner is not empty, and no other leased key.
clauses: [M-14]
actors:
  a: {ttl: 60}
  b: {}
steps:
  - {actor: a, op: mutex.lock, args: {name: jobs/a, owner: ann}, save: one}
  - {actor: a, op: mutex.lock, args: {name: jobs/b}, save: two}
  - {actor: a, op: kv.put, args: {key: jobs/c/abc, value: x, lease: session}}
  - {actor: b, op: client.locks, expect: {result: [{name: jobs/a, owner: ann, waiters: 0}, {name: jobs/b, owner: {$not: ""}}]}}
