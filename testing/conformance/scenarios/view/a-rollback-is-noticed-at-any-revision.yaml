schema: 1
id: view/a-rollback-is-noticed-at-any-revision
about: Readers notice a rolled-back store that has reused their revisions before they reconnect. A restart is no rollback.
clauses: [C-5, V-2]
needs_folkmoot: true
leaves_leases: true
actors:
  a: {}
steps:
  - {ctl: put, args: {key: config/app/items/name, value: old}}
  - {actor: a, op: watch.open, args: {prefix: v/}, save: w}
  - {actor: a, op: view.open, args: {prefix: v/}, save: v}
  - {actor: a, op: config.open, args: {namespace: app}, save: c}
  - {actor: a, op: registry.subscribe, args: {namespace: prod, service: gw}, save: s}
  # This restarts the store, and the watch goes on.
  - {ctl: back_up}
  - {ctl: put, args: {key: v/lost, value: lost}}
  - {ctl: put, args: {key: config/app/items/name, value: lost}}
  - {ctl: put, args: {key: services/prod/gw/one, value: '{"Addr": "10.0.0.1:80"}'}}
  - {actor: a, collect: w, expect: {result: {events: [{value: lost}]}}}
  - {actor: a, op: view.snapshot, args: {handle: v}, eventually: {kvs: [{key: v/lost}]}}
  - {actor: a, collect: c, until: {new: {name: lost}}}
  - {actor: a, collect: s, until: {added: [{addr: "10.0.0.1:80"}]}}
  - {ctl: refuse, args: {client: a}}
  - {ctl: restore}
  - {ctl: put, args: {key: v/new, value: new}}
  - {ctl: put, args: {key: config/app/items/name, value: new}}
  - {ctl: put, args: {key: services/prod/gw/one, value: '{"Addr": "10.0.0.2:80"}'}}
  # The reports of the configuration's reader have taken revisions too.
  - {ctl: put, args: {key: x, value: x}}
  - {ctl: put, args: {key: x, value: x}}
  - {ctl: put, args: {key: x, value: x}}
  - {ctl: put, args: {key: x, value: x}}
  - {ctl: heal, args: {client: a}}
  - {actor: a, op: view.snapshot, args: {handle: v}, eventually: {stale: false, kvs: [{key: v/new}]}}
  - {actor: a, collect: c, until: {new: {name: new}}}
  - {actor: a, collect: s, until: {updated: [{addr: "10.0.0.2:80"}]}}
  - {actor: a, collect: w, expect: {error: CLUSTER_RESET}}
