schema: 1
id: mutex/data-below-the-name-is-refused
about: A key without a lease fails each kind of wait, also if its name looks like a lease.
clauses: [M-5, M-7]
actors:
  a: {}
steps:
  - {ctl: put, args: {key: users/42, value: x}}
  - {actor: a, op: client.lock, args: {name: users}, save: g, expect: {error: CONFLICT}}
  - {actor: a, op: client.lock, args: {name: users, mode: try}, save: g, expect: {error: CONFLICT}}
  - {actor: a, op: client.keep_leading, args: {name: users, key: work}, expect: {error: CONFLICT}}
  - {ctl: delete, args: {key: users/42}}
  - {actor: a, op: client.lock, args: {name: users, mode: try}, save: held}
  - {actor: a, op: client.lock, args: {name: users, mode: try}, save: g, expect: {error: WOULD_BLOCK}}
  - {actor: a, op: mutex.unlock, args: {handle: held}, expect: {result: {held: true}}}
