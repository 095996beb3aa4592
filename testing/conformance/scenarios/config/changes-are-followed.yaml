schema: 1
id: config/changes-are-followed
about: A reader receives the configuration as a typed value, and later each configuration that differs.
clauses: [CF-3, CF-5]
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: one, limits/max: "10"}}}
  - {actor: b, op: config.open, args: {namespace: app}, save: c}
  - actor: b
    collect: c
    expect: {result: {items: [{event: changed, new: {name: one, limits: {min: 0, max: 10}, tags: []}, source: live}]}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits.json: '{"max": 20}', limits/max: null, tags.yaml: '[x, z]'}}}
  - {actor: b, collect: c, expect: {result: {items: [{new: {name: one, limits: {max: 20}, tags: [x, z]}, changed_paths: {$has: {$prefix: limits}}}]}}}
  - {actor: b, op: config.current, args: {handle: c}, expect: {result: {limits: {max: 20}}}}
  - {ctl: put, args: {key: config/app/items/name, value: one}}
  - {ctl: put, args: {key: config/app/items/name, value: two}}
  - {actor: b, collect: c, expect: {result: {items: [{new: {name: two}, changed_paths: [name]}]}}}
  - {actor: b, op: config.get, args: {namespace: app, path: limits.json}, expect: {result: '{"max": 20}'}}
  - {actor: b, op: config.get, args: {namespace: app, path: limits/max}, expect: {result: null}}
