schema: 1
id: config/conflicting-items-are-rejected
about: An item that contradicts another one is rejected, because all items must form one tree.
clauses: [CF-3]
leaves_leases: true
actors:
  a: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits.json: '{"min":1}'}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "2"}}, expect: {error: {code: INVALID_CONFIG, maybe_applied: false}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: x, name/first: y}}, expect: {error: INVALID_CONFIG}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits.json: null, limits/min: "2", limits/max: "3"}}}
  - {actor: a, op: config.open, args: {namespace: app}, save: c}
  - {actor: a, op: config.current, args: {handle: c}, expect: {result: {limits: {min: 2, max: 3}}}}
