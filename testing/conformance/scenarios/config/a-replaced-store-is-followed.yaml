schema: 1
id: config/a-replaced-store-is-followed
about: When the store is replaced, readers keep the last valid configuration until the new store has a valid one.
clauses: [C-5, CF-4, CF-5, matrix]
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "1", limits/max: "2"}}}
  - {actor: b, op: config.open, args: {namespace: app, validate: true}, save: c}
  - {actor: b, collect: c, expect: {result: {items: [{event: changed}]}}}
  - {ctl: replace}
  - {ctl: put, args: {key: config/app/items/limits/min, value: "9"}}
  - {ctl: put, args: {key: config/app/items/limits/max, value: "10"}}
  - {actor: b, collect: c, until: {new: {limits: {min: 9, max: 10}}}, within: 30}
