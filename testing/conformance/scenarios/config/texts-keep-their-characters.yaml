schema: 1
id: config/texts-keep-their-characters
about: A plain item keeps its characters, properties become keys, and a foreign YAML tag is rejected.
clauses: [CF-3, CF-11]
leaves_leases: true
actors:
  a: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: "01234", _.properties: "tags[0]=1.10\nlimits.max=7", limits/.env: "min=2"}}}
  - {actor: a, op: config.open, args: {namespace: app}, save: c}
  - {actor: a, op: config.current, args: {handle: c}, expect: {result: {name: "01234", tags: ["1.10"], limits: {min: 2, max: 7}}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {a.yaml: "a: !include b.yaml"}}, expect: {error: INVALID_CONFIG}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: null, _.yaml: "name: one\n---\n"}}}
  - {actor: a, collect: c, until: {new: {name: one}}}
