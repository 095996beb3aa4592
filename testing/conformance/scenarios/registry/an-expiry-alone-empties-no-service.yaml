schema: 1
id: registry/an-expiry-alone-empties-no-service
about: Instances that are all cut off stay in use, also for new callers and across a compaction, until they are replaced.
clauses: [R-18]
needs_folkmoot: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1", ttl: 4}, save: r1}
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: two, addr: "h:2", ttl: 4}, save: r2}
  - {actor: b, op: registry.balancer, args: {namespace: prod, service: gw}, save: old}
  - {ctl: partition, args: {client: a}}
  - {ctl: wait_until, args: {prefix: services/, count: 0, within: 15}}
  - {actor: b, op: registry.resolve, args: {namespace: prod, service: gw}, expect: {result: []}}
  - {actor: b, op: registry.balancer, args: {namespace: prod, service: gw}, save: new}
  - {actor: b, op: balancer.instances, args: {handle: new}, expect: {result: [{id: one}, {id: two}]}}
  # This instance takes no calls. It shows that the balancer has seen the expiries.
  - {ctl: put, args: {key: services/prod/gw/x, value: '{"Addr":"h:3","Metadata":{"health":"STARTING"}}'}}
  - {actor: b, op: balancer.instances, args: {handle: old}, eventually: [{id: one}, {id: two}, {id: x}]}
  - {ctl: refuse, args: {client: b}}
  - {ctl: delete, args: {key: services/prod/gw/x}}
  - {ctl: put, args: {key: services/prod/gw/y, value: '{"Addr":"h:1","Metadata":{"health":"STARTING"}}'}}
  - {ctl: compact}
  - {ctl: heal, args: {client: b}}
  - {actor: b, op: balancer.instances, args: {handle: old}, eventually: [{id: two}, {id: "y"}]}
  - {ctl: put, args: {key: services/prod/gw/y, value: '{"Addr":"h:1"}'}}
  - {actor: b, op: balancer.instances, args: {handle: old}, eventually: [{id: "y"}]}
  - {ctl: heal, args: {client: a}}
  - {ctl: wait_until, args: {prefix: services/, count: 3, within: 30}}
