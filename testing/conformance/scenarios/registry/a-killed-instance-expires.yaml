schema: 1
id: registry/a-killed-instance-expires
about: The record of a killed instance expires after its TTL.
clauses: [R-2, S-8]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1", ttl: 6}, save: r}
  - {actor: b, op: registry.balancer, args: {namespace: prod, service: gw}, save: lb}
  - {actor: b, op: balancer.pick, args: {handle: lb}, expect: {result: {counts: {one: 1}}}}
  # Behind the proxy, a kill looks like a partition, so the last instance would stay in use (R-18).
  - {actor: b, op: registry.register, args: {namespace: prod, service: gw, id: two, addr: "h:2"}, save: other}
  - {actor: a, process: kill}
  - {actor: b, op: balancer.instances, args: {handle: lb}, eventually: [{id: two}]}
  - {actor: b, op: registration.deregister, args: {handle: other}}
  - {actor: b, op: balancer.instances, args: {handle: lb}, eventually: []}
  - {actor: b, op: balancer.pick, args: {handle: lb}, expect: {error: {code: NO_INSTANCES, maybe_applied: false}}}
