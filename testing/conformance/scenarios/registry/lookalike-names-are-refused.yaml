schema: 1
id: registry/lookalike-names-are-refused
about: A new service, namespace or item cannot have a space around its name or a control character in it. Stored ones stay usable.
clauses: [C-18]
actors:
  a: {}
steps:
  - {actor: a, op: registry.register, args: {namespace: prod, service: "gw ", id: one, addr: "h:1"}, save: r, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: registry.register, args: {namespace: prod, service: "\u00a0gw", id: one, addr: "h:1"}, save: r, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: registry.register, args: {namespace: " prod", service: gw, id: one, addr: "h:1"}, save: r, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: registry.register, args: {namespace: "pr\tod", service: gw, id: one, addr: "h:1"}, save: r, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: config.publish, args: {namespace: "app ", items: {name: "1"}}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: config.publish, args: {namespace: "a\npp", items: {name: "1"}}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {"name ": "1"}}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {"limits /max": "1"}}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {"limits. max": "1"}}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {"a\tb.txt": "1"}}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: config.publish, args: {namespace: "my app", items: {"my name": "1"}}}
  - {actor: a, op: kv.put, args: {key: "config/old /items/name ", value: "1"}}
  - {actor: a, op: config.publish, args: {namespace: "old ", items: {"name ": "2"}}}
  - {actor: a, op: config.publish, args: {namespace: "old ", items: {"name ": null}}}
  - {actor: a, op: kv.put, args: {key: "services/prod/old /one", value: '{"Addr": "h:1"}'}}
  - {actor: a, op: registry.resolve, args: {namespace: prod, service: "old "}, expect: {result: [{id: one}]}}
