schema: 1
id: cancel/calls-of-a-session
about: Locks and campaigns of a session that are cancelled at random moments leave no key and no lease.
clauses: [M-4]
actors:
  a: {ttl: 60}
  b: {}
steps:
  - {actor: a, op: random.cancel, args: {op: mutex.lock, args: {name: m}, release: mutex.unlock}}
  - {actor: a, op: random.cancel, args: {op: mutex.run, args: {name: m, key: w}}}
  - {actor: a, op: random.cancel, args: {op: election.campaign, args: {name: m, value: v}, release: election.resign}}
  - {actor: a, op: random.cancel, args: {op: election.run, args: {name: m, value: v, key: w}}}
  - {ctl: wait_until, args: {prefix: m/, count: 0, within: 10}}
  - {actor: b, op: client.lock, args: {name: m}, save: held}
  - {actor: a, op: random.cancel, args: {op: mutex.lock, args: {name: m}, release: mutex.unlock}}
  - {actor: a, op: random.cancel, args: {op: mutex.run, args: {name: m, key: w}}}
  - {actor: a, op: random.cancel, args: {op: election.campaign, args: {name: m, value: v}, release: election.resign}}
  - {actor: a, op: random.cancel, args: {op: election.run, args: {name: m, value: v, key: w}}}
  - {ctl: wait_until, args: {prefix: m/, count: 1, within: 10}}
  - {actor: b, op: mutex.unlock, args: {handle: held}, expect: {result: {held: true}}}
  - {ctl: leases, args: {count: 1, within: 40}, within: 45}
