schema: 1
id: config/yaml-no-and-on-are-strings
about: In YAML, only true and false are booleans; no, on and y are strings in every language.
clauses: [CF-3]
leaves_leases: true
actors:
  a: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {name.yaml: "no", tags.yaml: "[on, y, 'x']"}}}
  - {actor: a, op: config.open, args: {namespace: app}, save: c}
  - {actor: a, op: config.current, args: {handle: c}, expect: {result: {name: "no", tags: ["on", "y", x]}}}
