schema: 1
id: config/a-replaced-store-is-followed
about: When the store is replaced, readers keep the last valid configuration until the new store has a valid one.
clauses: [C-5, CF-4, CF-5, CF-28, matrix]
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "1", limits/max: "2"}}}
  - {actor: b, op: config.open, args: {namespace: app, validate: true}, save: c}
  - {actor: b, collect: c, expect: {result: {items: [{event: changed}]}}}
  - {actor: a, op: config.open, args: {namespace: app}, save: unchecked}
  - {actor: a, collect: unchecked, expect: {result: {items: [{event: changed}]}}}
  - {ctl: replace}
  - {actor: a, collect: unchecked, until: {event: stale}}
  # An empty configuration fits the type, so only the replacement keeps the reader from its defaults.
  - {actor: a, op: kv.get, args: {key: x}, eventually: {kvs: []}}
  - {actor: b, op: kv.get, args: {key: x}, eventually: {kvs: []}}
  # No event shows that it has read the new store, so a blocked call gives it the time.
  - {actor: a, op: client.lock, args: {name: m}, save: held}
  - {actor: b, op: client.lock, args: {name: m}, async: true, save: next}
  - {pending: next, for: 3}
  - {actor: a, op: config.current, args: {handle: unchecked}, expect: {result: {limits: {min: 1, max: 2}}}}
  - {cancel: next}
  - {ctl: put, args: {key: config/app/items/limits/min, value: "9"}}
  - {ctl: put, args: {key: config/app/items/limits/max, value: "10"}}
  - {actor: b, collect: c, until: {new: {limits: {min: 9, max: 10}}}, within: 30}
  - {actor: a, collect: unchecked, until: {new: {limits: {min: 9, max: 10}}}}
  # In the same store, a deletion counts.
  - {ctl: delete, args: {key: config/app/items/limits/min}}
  - {ctl: delete, args: {key: config/app/items/limits/max}}
  - {actor: a, collect: unchecked, until: {new: {limits: {min: 0, max: 0}}}}
