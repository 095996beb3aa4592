schema: 1
id: rwlock/data-below-the-name-is-refused
about: A key without a lease fails a reader, also if its name looks like a lease.
clauses: [M-5, M-7]
actors:
  a: {}
steps:
  - {ctl: put, args: {key: users/42, value: x}}
  - {actor: a, op: client.lock, args: {name: users, mode: read}, save: g, expect: {error: CONFLICT}}
