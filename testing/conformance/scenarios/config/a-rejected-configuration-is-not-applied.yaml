schema: 1
id: config/a-rejected-configuration-is-not-applied
about: >-
  A configuration that does not parse, does not fit its type or fails the validator is reported, and the last valid one
  stays.
clauses: [CF-3, CF-4]
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "1", limits/max: "10"}}}
  - {actor: b, op: config.open, args: {namespace: app, validate: true}, save: c}
  - {actor: b, collect: c, expect: {result: {items: [{event: changed}]}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "11"}}}
  - {actor: b, collect: c, expect: {result: {items: [{event: rejected, code: REJECTED}]}}}
  - {actor: b, op: config.current, args: {handle: c}, expect: {result: {limits: {min: 1, max: 10}}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: many}}}
  - {actor: b, collect: c, expect: {result: {items: [{event: rejected, code: INVALID_CONFIG}]}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {x.json: '{"a":1,'}}, expect: {error: {code: INVALID_CONFIG, maybe_applied: false}}}
  - {ctl: put, args: {key: config/app/items/x.json, value: '{"a":1,'}}
  - {actor: b, collect: c, expect: {result: {items: [{event: rejected, code: INVALID_CONFIG}]}}}
  - {actor: b, op: config.current, args: {handle: c}, expect: {result: {limits: {min: 1, max: 10}}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {x.json: null, limits/min: "2"}}}
  - {actor: b, collect: c, until: {event: changed}, expect: {result: {last: {new: {limits: {min: 2, max: 10}}}}}}
