schema: 1
id: config/a-start-without-the-store
about: >-
  Without the store, a reader opens with the cached configuration and reports that source. Later it follows the store.
clauses: [CF-6]
leaves_leases: true
actors:
  a: {}
  b: {late: true}
  c: {late: true}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: cached}}}
  - {actor: a, op: config.open, args: {namespace: app, cache: true}, save: ca}
  - {ctl: refuse, args: {client: b}}
  - {ctl: refuse, args: {client: c}}
  - {actor: b, op: hello, args: {endpoints: $b.endpoints, folder: $b.folder, lazy: true}}
  - {actor: c, op: hello, args: {endpoints: $c.endpoints, folder: $c.folder, lazy: true}}
  - {actor: c, op: config.open, args: {namespace: app, initial_timeout: 0.5}, save: cc, expect: {error: UNAVAILABLE}}
  - {actor: b, op: config.open, args: {namespace: app, cache: true, initial_timeout: 0.5}, save: cb}
  - {actor: b, collect: cb, expect: {result: {items: [{event: changed, new: {name: cached}, source: disk_cache}]}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: fresh}}}
  - {ctl: heal}
  - {actor: b, collect: cb, until: {new: {name: fresh}, source: live}}
