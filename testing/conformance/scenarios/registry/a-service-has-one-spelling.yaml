schema: 1
id: registry/a-service-has-one-spelling
about: A name that differs only in case from a registered service is refused until that service is gone.
clauses: [R-23]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: registry.register, args: {namespace: prod, service: PayOut, id: one, addr: "h:1"}, save: first}
  - {actor: b, op: registry.register, args: {namespace: prod, service: payout, id: two, addr: "h:2"}, expect: {error: ALREADY_REGISTERED}}
  - {actor: b, op: registry.register, args: {namespace: prod, service: Payout, id: two, addr: "h:2"}, expect: {error: ALREADY_REGISTERED}}
  - {actor: b, op: registry.register, args: {namespace: prod, service: pay, id: two, addr: "h:2"}, save: similar}
  - {actor: b, op: registry.register, args: {namespace: test, service: payout, id: two, addr: "h:2"}, save: elsewhere}
  - {ctl: wait_until, args: {prefix: services/, count: 3}}
  - {actor: a, op: registration.deregister, args: {handle: first}}
  - {actor: b, op: registry.register, args: {namespace: prod, service: payout, id: two, addr: "h:2"}, save: renamed}
