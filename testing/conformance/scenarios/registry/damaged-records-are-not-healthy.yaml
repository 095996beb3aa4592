schema: 1
id: registry/damaged-records-are-not-healthy
about: A damaged or orphaned record does not count as healthy, and an address that cannot be called is not used.
clauses: [R-7, R-8, R-9]
actors:
  a: {}
steps:
  - {ctl: put, args: {key: services/prod/gw/a, value: '{"Addr":"h:1","Metadata":{"health":"DRAINING","attrs":{"n":1}}}'}}
  - {ctl: put, args: {key: services/prod/gw/b, value: '{"Addr":"h:1","Metadata":{"health":"NEW"}}'}}
  - {ctl: put, args: {key: services/prod/gw/c, value: '{"Addr":"h:1","Metadata":{"health":"UP","incarnation":"x"}}'}}
  - {ctl: put, args: {key: services/prod/gw/d, value: '{"Addr":"h;x:1"}'}}
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: e, addr: "0.0.0.0:80"}, save: r, expect: {error: INVALID_ARGUMENT}}
  - actor: a
    op: registry.resolve
    args: {namespace: prod, service: gw}
    expect: {result: [{id: a, health: DRAINING}, {id: b, health: DOWN}, {id: c, health: DOWN}]}
