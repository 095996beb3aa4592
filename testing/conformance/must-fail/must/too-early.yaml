schema: 1
id: must/too-early
about: A pending operation that ends too early fails the step.
clauses: [matrix]
fails_at: "3"
actors:
  a: {ttl: 5}
steps:
  - {actor: a, op: mutex.lock, args: {name: m, owner: a}, async: true, save: g}
  - {ctl: wait_until, args: {prefix: m/, count: 1}}
  - {actor: a, op: mutex.contenders, args: {name: m}, eventually: [{owner: a}]}
  - {pending: g, for: 10}
