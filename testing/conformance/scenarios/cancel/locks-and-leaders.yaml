schema: 1
id: cancel/locks-and-leaders
about: Locks and campaigns of a client that are cancelled at random moments leave no key and no lease.
clauses: [M-4]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: random.cancel, args: {op: client.lock, args: {name: m}, release: mutex.unlock}}
  - {actor: a, op: random.cancel, args: {op: client.with_lock, args: {name: m, key: w}}}
  - {actor: a, op: random.cancel, args: {op: client.lead, args: {name: m, value: v, key: w}}}
  - {ctl: wait_until, args: {prefix: m/, count: 0, within: 10}}
  - {actor: b, op: client.lock, args: {name: m}, save: held}
  - {actor: a, op: random.cancel, args: {op: client.lock, args: {name: m}, release: mutex.unlock}}
  - {actor: a, op: random.cancel, args: {op: client.with_lock, args: {name: m, key: w}}}
  - {actor: a, op: random.cancel, args: {op: client.lead, args: {name: m, value: v, key: w}}}
  - {ctl: wait_until, args: {prefix: m/, count: 1, within: 10}}
  - {actor: b, op: mutex.unlock, args: {handle: held}, expect: {result: {held: true}}}
  - {ctl: leases, args: {count: 0, within: 40}, within: 45}
