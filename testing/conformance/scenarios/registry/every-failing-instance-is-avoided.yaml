schema: 1
id: registry/every-failing-instance-is-avoided
about: A balancer excludes each failing instance while another one works, and none once all have failed.
clauses: [LB-7]
actors:
  a: {}
steps:
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1"}, save: r1}
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: two, addr: "h:2"}, save: r2}
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: last, addr: "h:3"}, save: r3}
  - {actor: a, op: registry.balancer, args: {namespace: prod, service: gw, policy: round_robin}, save: lb}
  - {actor: a, op: balancer.pick, args: {handle: lb, times: 18, failing: one}}
  - {actor: a, op: balancer.pick, args: {handle: lb, times: 12, failing: two}}
  - {actor: a, op: balancer.pick, args: {handle: lb, times: 5, failing: last}, expect: {result: {counts: {last: 5}}}}
  - actor: a
    op: balancer.pick
    args: {handle: lb, times: 9}
    expect: {result: {counts: {one: {$gt: 0}, two: {$gt: 0}, last: {$gt: 0}}}}
