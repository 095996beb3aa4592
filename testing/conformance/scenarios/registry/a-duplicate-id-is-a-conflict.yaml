schema: 1
id: registry/a-duplicate-id-is-a-conflict
about: A second registration with the same id fails, takes the id over or gets a suffix, as its caller chose.
clauses: [R-1]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1"}, save: ra}
  - {actor: b, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:2"}, save: rb, expect: {error: {code: ALREADY_REGISTERED, retryable: false}}}
  - {actor: b, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:3", on_conflict: suffix}, save: rc, expect: {result: {id: one-h-3}}}
  - {actor: b, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:4", on_conflict: takeover}, save: rd, expect: {result: {id: one}}}
  - {actor: a, collect: ra, until: {event: conflict}}
  - {actor: a, op: registry.resolve, args: {namespace: prod, service: gw}, expect: {result: {$has_all: [{id: one, addr: "h:4"}, {id: $rc.id, addr: "h:3"}]}}}
