schema: 1
id: registry/a-replaced-store-empties-no-service
about: A balancer keeps its instances while a store that has replaced the old one has none that takes calls.
clauses: [C-5, R-21, matrix]
actors:
  a: {}
steps:
  - {ctl: put, args: {key: services/prod/gw/one, value: '{"Addr":"h:1"}'}}
  - {ctl: put, args: {key: services/prod/gw/two, value: '{"Addr":"h:2"}'}}
  - {ctl: put, args: {key: services/prod/gw/reused, value: '{"Addr":"h:4"}'}}
  - {ctl: put, args: {key: services/prod/gw/down, value: '{"Addr":"h:3","Metadata":{"health":"DOWN"}}'}}
  - {actor: a, op: registry.balancer, args: {namespace: prod, service: gw}, save: b}
  - {ctl: replace}
  # The instance that takes no calls is dropped, which shows that the balancer has read the new store.
  - {actor: a, op: balancer.instances, args: {handle: b}, eventually: [{id: one}, {id: reused}, {id: two}], within: 30}
  - {ctl: put, args: {key: services/prod/billing/x, value: '{"Addr":"h:4"}'}}
  - {actor: a, op: balancer.instances, args: {handle: b}, eventually: [{id: one}, {id: two}]}
  - {ctl: put, args: {key: services/prod/gw/x, value: '{"Addr":"h:1","Metadata":{"health":"STARTING"}}'}}
  - {actor: a, op: balancer.instances, args: {handle: b}, eventually: [{id: two}, {id: x}]}
  - {ctl: put, args: {key: services/prod/gw/x, value: '{"Addr":"h:1"}'}}
  - {actor: a, op: balancer.instances, args: {handle: b}, eventually: [{id: x}]}
  - {ctl: delete, args: {key: services/prod/gw/x}}
  - {actor: a, op: balancer.instances, args: {handle: b}, eventually: []}
