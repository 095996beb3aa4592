schema: 1
id: registry/a-reused-address-gets-no-call
about: Old and new callers drop an expired instance once another service has registered its address.
clauses: [R-18]
needs_folkmoot: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: registry.register, args: {namespace: prod, service: api, id: one, addr: "h:1", ttl: 4}, save: r1}
  - {actor: a, op: registry.register, args: {namespace: prod, service: api, id: two, addr: "h:2", ttl: 4}, save: r2}
  - {actor: b, op: registry.balancer, args: {namespace: prod, service: api}, save: old}
  - {ctl: partition, args: {client: a}}
  - {ctl: wait_until, args: {prefix: services/, count: 0, within: 15}}
  - {actor: b, op: balancer.instances, args: {handle: old}, eventually: [{id: one}, {id: two}]}
  # A named port takes the address too, and it stays taken although that registration is gone again.
  - {ctl: put, args: {key: services/prod/billing/x, value: '{"Addr":"H:9","Metadata":{"ports":{"admin":1}}}'}}
  - {ctl: delete, args: {key: services/prod/billing/x}}
  - {actor: b, op: balancer.instances, args: {handle: old}, eventually: [{id: two}]}
  - {actor: b, op: registry.balancer, args: {namespace: prod, service: api}, save: new}
  - {actor: b, op: balancer.instances, args: {handle: new}, expect: {result: [{id: two}]}}
  - {ctl: refuse, args: {client: b}}
  - {ctl: put, args: {key: services/prod/billing/y, value: '{"Addr":"h:2"}'}}
  - {ctl: put, args: {key: unrelated, value: ""}}
  - {ctl: compact}
  - {ctl: heal, args: {client: b}}
  - {actor: b, op: balancer.instances, args: {handle: old}, eventually: [], within: 20}
  - {actor: b, op: balancer.instances, args: {handle: new}, eventually: [], within: 20}
  - {ctl: heal, args: {client: a}}
