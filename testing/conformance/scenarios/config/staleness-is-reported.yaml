schema: 1
id: config/staleness-is-reported
about: >-
  A disconnected reader reports that it is stale, and later receives the present configuration despite a compaction.
clauses: [CF-5, W-6, matrix]
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: one, limits/max: "1"}}}
  - {actor: b, op: config.open, args: {namespace: app}, save: c}
  - {actor: b, collect: c, expect: {result: {items: [{new: {name: one}}]}}}
  - {ctl: refuse, args: {client: b}}
  - {actor: b, collect: c, expect: {result: {items: [{event: stale}]}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: two}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: three, limits/max: null}}}
  - {ctl: put, args: {key: x, value: x}}
  - {ctl: compact}
  - {actor: b, op: config.current, args: {handle: c}, expect: {result: {name: one}}}
  - {ctl: heal, args: {client: b}}
  - {actor: b, collect: c, until: {new: {name: three, limits: {max: 0}}}}
