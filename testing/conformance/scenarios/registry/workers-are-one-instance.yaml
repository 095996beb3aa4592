schema: 1
id: registry/workers-are-one-instance
about: Workers with one id and address share a record, which has their best health and ends with the last of them.
clauses: [R-1, R-19]
leaves_leases: true
actors:
  a: {}
  b: {}
  c: {}
steps:
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1"}, save: ra}
  - {actor: a, op: kv.get, args: {key: services/prod/gw/one}, save: first}
  - {actor: b, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1"}, save: rb}
  - {actor: a, op: registration.health, args: {handle: ra, health: DEGRADED}}
  - {actor: b, op: registration.drain, args: {handle: rb, grace: 0.1}}
  - {actor: a, op: registry.resolve, args: {namespace: prod, service: gw}, eventually: [{id: one, health: DEGRADED}]}
  - {actor: b, op: registration.deregister, args: {handle: rb}}
  # This lease outlasts the scenario, so the remaining worker must notice that the process is gone.
  - {actor: c, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1", ttl: 600}, save: rc}
  - {actor: a, op: registry.resolve, args: {namespace: prod, service: gw}, expect: {result: [{id: one, health: UP}]}}
  - {actor: c, process: kill}
  - {actor: a, op: registry.resolve, args: {namespace: prod, service: gw}, eventually: [{id: one, health: DEGRADED}]}
  - {actor: a, op: kv.get, args: {key: services/prod/gw/one}, expect: {result: {kvs: [{create_revision: $first.kvs.0.create_revision}]}}}
  - {actor: a, op: registration.deregister, args: {handle: ra}}
  - {ctl: keys, args: {prefix: services/}, expect: {result: {count: 0}}}
