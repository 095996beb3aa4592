schema: 1
id: registry/filters-select-instances
about: Reads, subscriptions and balancers find only the instances that meet all conditions.
clauses: [R-10]
actors:
  a: {}
steps:
  - {actor: a, op: registry.register, args: {namespace: n, service: s, id: a, addr: "h:1", zone: z, tags: [x, y]}, save: r}
  - {ctl: put, args: {key: services/n/s/b, value: '{"Addr":"h:2","Metadata":{"version":"2","tags":["x"],"attrs":{"k":"v"}}}'}}
  - {actor: a, op: registry.resolve, args: {namespace: n, service: s, filter: {tags: [x]}}, expect: {result: [{id: a}, {id: b}]}}
  - {actor: a, op: registry.resolve, args: {namespace: n, service: s, filter: {tags: [x, y]}}, expect: {result: [{id: a}]}}
  - {actor: a, op: registry.resolve, args: {namespace: n, service: s, filter: {zone: z}}, expect: {result: [{id: a}]}}
  - {actor: a, op: registry.resolve, args: {namespace: n, service: s, filter: {version: "2"}}, expect: {result: [{id: b}]}}
  - {actor: a, op: registry.resolve, args: {namespace: n, service: s, filter: {attrs: {k: v}}}, expect: {result: [{id: b}]}}
  - {actor: a, op: registry.resolve, args: {namespace: n, service: s, filter: {attrs: {k: w}}}, expect: {result: []}}
  - {actor: a, op: registry.resolve, args: {namespace: n, service: s, filter: {zone: z, version: "2"}}, expect: {result: []}}
  - {actor: a, op: registry.balancer, args: {namespace: n, service: s, filter: {version: "2"}}, save: lb}
  - {actor: a, op: balancer.pick, args: {handle: lb, times: 4}, expect: {result: {counts: {b: 4}}}}
  - {actor: a, op: registry.subscribe, args: {namespace: n, service: s, filter: {version: "2"}}, save: sub}
  - {actor: a, collect: sub, expect: {result: {last: {instances: [{id: b}]}}}}
  - {ctl: put, args: {key: services/n/s/b, value: '{"Addr":"h:2"}'}}
  - {actor: a, collect: sub, until: {removed: [{id: b}]}}
