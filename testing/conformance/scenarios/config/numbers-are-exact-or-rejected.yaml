schema: 1
id: config/numbers-are-exact-or-rejected
about: >-
  A YAML value keeps its leading zeros. Integers of more than 64 bits are rejected, and a byte order mark is skipped.
  A number field rejects 0400, and reads 0o400 as octal.
clauses: [CF-3, CF-11]
leaves_leases: true
actors:
  a: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {_.yaml: "{name: 0644, limits: {min: 644, max: 9698}}"}}}
  - {actor: a, op: config.open, args: {namespace: app}, save: c}
  - {actor: a, op: config.current, args: {handle: c}, expect: {result: {name: "0644", limits: {min: 644, max: 9698}}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {id.json: "123456789012345678901234567890"}}, expect: {error: {code: INVALID_CONFIG, maybe_applied: false}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {id.yaml: "123456789012345678901234567890"}}, expect: {error: INVALID_CONFIG}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {tags.json: "\uFEFF[\"x\"]"}}}
  - {actor: a, collect: c, until: {new: {tags: [x]}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {_.yaml: "limits: {max: 0400}"}}}
  - {actor: a, collect: c, until: {event: rejected, code: INVALID_CONFIG}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {_.yaml: "limits: {max: 0o400}"}}}
  - {actor: a, collect: c, until: {new: {limits: {max: 256}}}}
