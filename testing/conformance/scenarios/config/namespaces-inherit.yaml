schema: 1
id: config/namespaces-inherit
about: A namespace overrides the ones that it extends, path by path, and its readers follow all of them.
clauses: [CF-9]
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: base, items: {name: base, limits/min: "1", limits/max: "5"}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/max: "9"}}}
  - {actor: b, op: config.open, args: {namespace: app, extends: [base]}, save: c}
  - {actor: b, collect: c, expect: {result: {items: [{new: {name: base, limits: {min: 1, max: 9}}}]}}}
  - {actor: a, op: config.publish, args: {namespace: base, items: {limits/min: "2", limits/max: "6"}}}
  - {actor: b, collect: c, expect: {result: {items: [{new: {name: base, limits: {min: 2, max: 9}}}]}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/max: null}}}
  - {actor: b, collect: c, expect: {result: {items: [{new: {limits: {min: 2, max: 6}}}]}}}
