schema: 1
id: registry/a-caller-starts-from-its-cache
about: >-
  While the store refuses connections or hangs, a caller starts with the cached instances of its own cluster, environment
  and namespace. Later it follows the store.
clauses: [R-26]
actors:
  a: {late: true}
  refused: {late: true}
  hung: {late: true}
  staging: {late: true, environment: staging}
  stranger: {late: true}
steps:
  - {ctl: put, args: {key: services/prod/gw/one, value: '{"Addr":"h:1","Metadata":{"version":"1"}}'}}
  - {ctl: put, args: {key: services/prod/gw/two, value: '{"Addr":"h:2","Metadata":{"version":"2"}}'}}
  # Each actor has its own endpoint, and a file serves only clients that share one with its writer.
  - actor: a
    op: hello
    args: {endpoints: [$a.endpoints.0, $refused.endpoints.0, $hung.endpoints.0, $staging.endpoints.0], folder: $a.folder}
  # The cache also has the instances that this filter rejects.
  - {actor: a, op: registry.balancer, args: {namespace: prod, service: gw, cache: true, filter: {version: "1"}}, save: ba}
  - {actor: a, process: kill}
  - {ctl: refuse, args: {client: refused}}
  - {ctl: partition, args: {client: hung}}
  - {ctl: refuse, args: {client: staging}}
  - {ctl: refuse, args: {client: stranger}}
  - parallel:
      - - {actor: refused, op: hello, args: {endpoints: $refused.endpoints, folder: $a.folder, lazy: true}}
        - {actor: refused, op: registry.subscribe, args: {namespace: prod, service: gw, cache: true}, save: s}
        - actor: refused
          collect: s
          count: 2
          expect: {result: {items: [{event: snapshot, instances: [{id: one}, {id: two}]}, {event: stale}]}}
      - - {actor: hung, op: hello, args: {endpoints: $hung.endpoints, folder: $a.folder, lazy: true}}
        - {actor: hung, op: registry.balancer, args: {namespace: prod, service: gw, cache: true}, save: b}
        - {actor: hung, op: balancer.pick, args: {handle: b, times: 4}, expect: {result: {counts: {one: 2, two: 2}}}}
      - - actor: staging
          op: hello
          args: {endpoints: $staging.endpoints, folder: $a.folder, environment: staging, lazy: true}
        - actor: staging
          op: registry.subscribe
          args: {namespace: prod, service: gw, cache: true}
          save: other
          expect: {error: UNAVAILABLE}
      - - {actor: stranger, op: hello, args: {endpoints: $stranger.endpoints, folder: $a.folder, lazy: true}}
        - actor: stranger
          op: registry.subscribe
          args: {namespace: prod, service: gw, cache: true}
          save: foreign
          expect: {error: UNAVAILABLE}
  - {ctl: delete, args: {key: services/prod/gw/one}}
  - {ctl: heal}
  - actor: refused
    collect: s
    count: 2
    expect: {result: {items: [{event: delta, added: [], updated: [], removed: [{id: one}], resync: true}, {event: fresh}]}}
  - {ctl: put, args: {key: services/prod/gw/three, value: '{"Addr":"h:3"}'}}
  - {actor: hung, op: balancer.instances, args: {handle: b}, eventually: [{id: three}, {id: two}], within: 40}
