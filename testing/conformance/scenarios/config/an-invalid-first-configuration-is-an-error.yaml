schema: 1
id: config/an-invalid-first-configuration-is-an-error
about: A reader does not open while the configuration is invalid.
clauses: [CF-4]
leaves_leases: true
actors:
  a: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "3", limits/max: "2"}}}
  - {actor: a, op: config.open, args: {namespace: app, validate: true}, save: c, expect: {error: REJECTED}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/max: many}}}
  - {actor: a, op: config.open, args: {namespace: app}, save: c, expect: {error: INVALID_CONFIG}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/max: "4"}}}
  - {actor: a, op: config.open, args: {namespace: app, validate: true}, save: c}
