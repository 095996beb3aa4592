schema: 1
id: config/an-oversized-item-is-rejected
about: >-
  A publication of more than 120 items or 700 KiB fails before a request is sent. Readers accept
  larger items of other clients.
clauses: [C-8, CF-10]
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {ctl: refuse, args: {client: a}}
  # This step has no tight limit, because the first call loads code.
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: {$text: 716800}}}, expect: {error: {code: INVALID_ARGUMENT, maybe_applied: false}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: {$text: 716800}}}, expect: {error: {code: INVALID_ARGUMENT, maybe_applied: false}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {$fields: 121}}, expect: {error: {code: INVALID_ARGUMENT, maybe_applied: false}}}
  - {ctl: heal, args: {client: a}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: {$text: 716000}}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {$fields: 120}}}
  - {actor: b, op: config.open, args: {namespace: app}, save: c}
  - {actor: b, collect: c, expect: {result: {items: [{new: {name: {$text: 716000}}}]}}}
  - {ctl: put, args: {key: config/app/items/name, value: {$text: 1048577}}}
  - {actor: b, collect: c, expect: {result: {items: [{new: {name: {$text: 1048577}}}]}}}
  - {actor: b, op: config.get, args: {namespace: app, path: name}, expect: {result: {$text: 1048577}}}
