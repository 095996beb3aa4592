schema: 1
id: cancel/views-and-transactions
about: Views and transactions that are cancelled at random moments leave no partial write.
clauses: [V-1, T-2]
actors:
  a: {}
steps:
  - {actor: a, op: random.cancel, args: {op: view.open, args: {prefix: k/}, release: view.close}}
  - {actor: a, op: view.open, args: {prefix: k/}, save: v}
  - {actor: a, op: random.cancel, args: {op: view.wait_for, args: {handle: v, revision: 1000000000}}}
  - {actor: a, op: random.cancel, args: {op: client.stm, args: {prefix: k/, count: 2}}}
  - {actor: a, op: client.stm, args: {prefix: k/, count: 2}}
  - {ctl: keys, args: {prefix: k/}, save: stored}
  - {check: stored.keys.0.value, expect: $stored.keys.1.value}
  - {actor: a, op: view.wait_for, args: {handle: v, revision: $stored.revision}}
  - {actor: a, op: view.close, args: {handle: v}}
