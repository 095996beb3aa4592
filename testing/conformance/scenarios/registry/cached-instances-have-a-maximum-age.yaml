schema: 1
id: registry/cached-instances-have-a-maximum-age
about: >-
  The cache of a quiet service doesn't age while its caller is connected. A caller that has started from it drops the
  instances at their maximum age.
clauses: [R-26]
actors:
  a: {late: true}
  b: {late: true}
steps:
  - {ctl: put, args: {key: services/prod/gw/one, value: '{"Addr":"h:1"}'}}
  - {actor: a, op: hello, args: {endpoints: [$a.endpoints.0, $b.endpoints.0], folder: $a.folder}}
  - {actor: a, op: registry.balancer, args: {namespace: prod, service: gw, cache: true, cache_max_age: 7}, save: ba}
  - {ctl: refuse, args: {client: b}}
  - {actor: b, op: hello, args: {endpoints: $b.endpoints, folder: $a.folder, lazy: true}}
  # With the 5 s for which b waits for the store, the first file would be too old.
  - {ctl: hourglass, args: {seconds: 2}}
  - {actor: b, op: registry.balancer, args: {namespace: prod, service: gw, cache: true, cache_max_age: 7}, save: bb}
  - {actor: b, op: balancer.pick, args: {handle: bb}, expect: {result: {counts: {one: 1}}}}
  - {actor: b, op: balancer.instances, args: {handle: bb}, eventually: []}
  - {actor: b, op: balancer.pick, args: {handle: bb}, expect: {error: NO_INSTANCES}}
  - {ctl: heal}
  - {actor: b, op: balancer.instances, args: {handle: bb}, eventually: [{id: one}]}
