schema: 1
id: config/a-release-is-checked-and-rolled-back
about: Releases have a history with changes from outside, match the schema, and hide secrets.
clauses: [CF-7, CF-14, CF-15, CF-16]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {"n": many}, message: first}}
  - {actor: a, op: config.set_schema, args: {namespace: app, value: '{"properties":{"n":{"type":"integer"}}}'}, expect: {error: INVALID_CONFIG}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {"n": "1"}}}
  - {actor: a, op: config.set_schema, args: {namespace: app, value: '{"properties":{"n":{"type":"integer"},"pin":{"writeOnly":true}}}'}, expect: {result: {$prefix: '{"prop'}}}
  - {actor: b, op: config.publish, args: {namespace: app, items: {"n": many}}, expect: {error: {code: INVALID_CONFIG, maybe_applied: false}}}
  - {actor: b, op: config.publish, args: {namespace: app, items: {"n": "2", pin: hunter2}}}
  - {actor: a, op: config.diff, args: {namespace: app}, expect: {result: [{path: "n", before: "1", after: "2"}, {path: pin, after: "***"}]}}
  - {ctl: put, args: {key: config/app/items/n, value: "3"}}
  - {actor: a, op: config.history, args: {namespace: app}, expect: {result: [{number: 5, kind: outside, paths: ["n"]}, {kind: publish}, {kind: schema}, {number: 2}, {message: first}]}}
  - {actor: a, op: config.rollback, args: {namespace: app}, expect: {result: {number: 6, kind: rollback}}}
  - {actor: b, op: config.get, args: {namespace: app, path: "n"}, expect: {result: "2"}}
  - {actor: a, op: config.rollback, args: {namespace: app, to: 1}, expect: {error: INVALID_CONFIG}}
  - {actor: a, op: config.rollback, args: {namespace: app, to: 9}, expect: {error: NOT_FOUND}}
  - {actor: a, op: client.configs, expect: {result: [app]}}
