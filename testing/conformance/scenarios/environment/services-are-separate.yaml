schema: 1
id: environment/services-are-separate
about: >-
  Two environments register the same id, and each finds only its own instance. The error of an empty one names it.
clauses: [C-22]
actors:
  a: {environment: prod}
  b: {environment: staging}
  c: {}
steps:
  - {actor: b, op: registry.subscribe, args: {namespace: default, service: s}, save: sub}
  - {actor: b, collect: sub, expect: {result: {last: {instances: []}}}}
  - {actor: a, op: registry.register, args: {namespace: default, service: s, id: i, addr: "h:1"}, save: ra}
  - {actor: b, op: registry.balancer, args: {namespace: default, service: s}, save: lb}
  - {actor: b, op: balancer.pick, args: {handle: lb}, expect: {error: {code: NO_INSTANCES, text: {$has: 'environment="staging"'}}}}
  - {actor: c, op: registry.services, args: {namespace: default}, expect: {result: {names: []}}}
  - {actor: b, op: registry.register, args: {namespace: default, service: s, id: i, addr: "h:2"}, save: rb}
  - {actor: b, collect: sub, expect: {result: {items: [{added: [{addr: "h:2"}]}]}}}
  - {actor: b, op: registration.deregister, args: {handle: rb}}
  - {actor: a, op: registry.resolve, args: {namespace: default, service: s}, expect: {result: [{id: i, addr: "h:1"}]}}
