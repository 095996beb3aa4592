schema: 1
id: registry/a-drain-outlasts-a-restart
about: An instance that an operator has drained is still drained after a restart, until the operator ends that.
clauses: [R-9, R-20]
# The note's lease is left to expire.
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1"}, save: ra}
  - {ctl: put, args: {key: services/prod/gw/one, value: '{"Addr":"h:1","Metadata":{"health":"DRAINING"}}'}}
  - {ctl: wait_until, args: {prefix: .folkmoot/recipes/services/prod/gw/.drained.one, count: 1}}
  - {actor: a, op: registration.deregister, args: {handle: ra}}
  - {ctl: keys, args: {prefix: services/}, expect: {result: {count: 0}}}
  - {actor: b, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1"}, save: rb}
  - {actor: b, op: registration.health, args: {handle: rb, health: DEGRADED}}
  - {actor: a, op: registry.resolve, args: {namespace: prod, service: gw}, expect: {result: [{health: DRAINING}]}}
  - {ctl: put, args: {key: services/prod/gw/one, value: '{"Addr":"h:1","Metadata":{"health":"UP"}}'}}
  - {actor: a, op: registry.resolve, args: {namespace: prod, service: gw}, eventually: [{health: DEGRADED}]}
  - {ctl: wait_until, args: {prefix: .folkmoot/recipes/services/, count: 0}}
