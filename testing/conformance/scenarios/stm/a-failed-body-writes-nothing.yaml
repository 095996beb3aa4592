schema: 1
id: stm/a-failed-body-writes-nothing
about: A body that raises an error, or touches more keys than a transaction holds, writes nothing.
clauses: [T-2]
actors:
  a: {}
steps:
  - {actor: a, op: client.stm, args: {prefix: k/, count: 2, fail: true}, expect: {result: {raised: true}}}
  - {actor: a, op: client.stm, args: {prefix: k/, count: 129}, expect: {error: TOO_MANY_OPS}}
  - {ctl: keys, args: {prefix: k/}, expect: {result: {count: 0}}}
