schema: 1
id: registry/a-record-names-its-callees
about: An instance's record lists the services that its process follows, and a call causes no write.
clauses: [R-28]
actors:
  a: {}
  b: {}
steps:
  - {actor: b, op: registry.register, args: {namespace: prod, service: orders, id: one, addr: "h:2"}, save: orders}
  - {actor: a, op: registry.balancer, args: {namespace: prod, service: orders, policy: round_robin}, save: lb}
  - {actor: a, op: registry.register, args: {namespace: prod, service: shop, id: one, addr: "h:1"}, save: shop}
  - {ctl: keys, args: {prefix: services/prod/shop/}, expect: {result: {keys: [{value: {$has: '"calls":["orders"]'}}]}}}
  - {actor: a, op: registry.balancer, args: {namespace: prod, service: shop, policy: round_robin}, save: own}
  - {actor: a, op: registry.subscribe, args: {namespace: west, service: mail}, save: mail}
  - {actor: b, op: kv.get, args: {key: services/prod/shop/one}, eventually: {kvs: [{value: {$has: '"calls":["orders","west/mail"]'}}]}}
  - {actor: a, op: kv.get, args: {key: services/prod/shop/one}, save: before}
  - {actor: a, op: balancer.pick, args: {handle: lb, times: 20}}
  - {actor: a, op: kv.get, args: {key: services/prod/shop/one}, expect: {result: {kvs: [{mod_revision: $before.kvs.0.mod_revision}]}}}
