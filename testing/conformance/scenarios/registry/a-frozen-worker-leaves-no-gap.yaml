schema: 1
id: registry/a-frozen-worker-leaves-no-gap
about: A sibling takes the record over before the lease of a frozen worker expires. That worker joins again when it resumes.
clauses: [R-19]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1", ttl: 6}, save: ra}
  - {actor: a, op: kv.get, args: {key: services/prod/gw/one}, save: first}
  - {actor: a, op: registration.health, args: {handle: ra, health: DEGRADED}}
  - {actor: a, op: registry.resolve, args: {namespace: prod, service: gw}, eventually: [{health: DEGRADED}]}
  - {actor: b, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1", ttl: 10}, save: rb}
  - {actor: b, process: pause}
  - {actor: a, op: registry.resolve, args: {namespace: prod, service: gw}, within: 30, eventually: [{health: DEGRADED}]}
  - {actor: b, process: resume}
  - {actor: a, op: registry.resolve, args: {namespace: prod, service: gw}, eventually: [{health: UP}]}
  - {actor: a, op: kv.get, args: {key: services/prod/gw/one}, expect: {result: {kvs: [{create_revision: $first.kvs.0.create_revision}]}}}
