schema: 1
id: registry/a-denied-login-gets-no-cached-instances
about: A denied login is no outage. It fails the start, and ends the use of the cache after a start during an outage.
clauses: [R-26]
actors:
  a: {late: true}
  b: {late: true}
steps:
  - {ctl: put, args: {key: services/prod/gw/one, value: '{"Addr":"h:1"}'}}
  - {actor: a, op: hello, args: {endpoints: [$a.endpoints.0, $b.endpoints.0], folder: $a.folder}}
  - {actor: a, op: registry.balancer, args: {namespace: prod, service: gw, cache: true}, save: ba}
  - {actor: a, process: kill}
  - {ctl: enable_auth, args: {password: secret}}
  - {ctl: refuse, args: {client: b}}
  - {actor: b, op: hello, args: {endpoints: $b.endpoints, folder: $a.folder, user: root, password: wrong, lazy: true}}
  - {actor: b, op: registry.balancer, args: {namespace: prod, service: gw, cache: true}, save: bb}
  - {actor: b, op: balancer.instances, args: {handle: bb}, expect: {result: [{id: one}]}}
  - {ctl: heal}
  - {actor: b, op: balancer.instances, args: {handle: bb}, eventually: []}
  - actor: b
    op: registry.balancer
    args: {namespace: prod, service: gw, cache: true}
    save: denied
    expect: {error: AUTH_FAILED}
