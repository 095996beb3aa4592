schema: 1
id: registry/records-of-frameworks-are-read-in-place
about: The records of go-zero and Kratos are instances, other keys are not, and their namespaces are read-only.
clauses: [R-14]
actors:
  a: {ttl: 60}
steps:
  - {actor: a, op: kv.put, args: {key: user.rpc/7, value: "h:1", lease: session}}
  - {ctl: put, args: {key: backends/1, value: "h:2"}}
  - {ctl: put, args: {key: /shop/cart/a, value: '{"name":"cart","endpoints":["grpc://h:3","http://h:4"]}'}}
  - {actor: a, op: registry.services, args: {namespace: "go-zero:"}, expect: {result: {names: [user.rpc]}}}
  - {actor: a, op: registry.resolve, args: {namespace: "kratos-http:/shop", service: cart}, expect: {result: [{id: a, addr: "h:4"}]}}
  - {actor: a, op: registry.subscribe_all, args: {namespace: "go-zero:"}, save: sub}
  - {actor: a, collect: sub, expect: {result: {last: {instances: [{addr: "h:1"}]}}}}
  - {actor: a, op: kv.put, args: {key: order.rpc/8, value: "h:5", lease: session}}
  - {actor: a, collect: sub, until: {added: [{addr: "h:5"}]}}
  - {actor: a, op: registry.register, args: {namespace: "go-zero:", service: s, id: e, addr: "h:6"}, save: r, expect: {error: INVALID_ARGUMENT}}
