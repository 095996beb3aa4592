schema: 1
id: config/a-path-changes-one-value
about: A dotted path reads, changes and deletes a value in its file, and an ambiguous name needs an option.
clauses: [CF-27]
actors:
  a: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {_.yaml: "# Limits.\nlimits:\n  min: 1\n  max: 5 # at most\n"}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits.max: "7", limits.min: null}}}
  - {actor: a, op: config.get, args: {namespace: app, path: limits.max}, expect: {result: "7"}}
  - {actor: a, op: config.get, args: {namespace: app, path: _.yaml}, expect: {result: "# Limits.\nlimits:\n  max: 7 # at most\n"}}
  # An item gets the same name as the path.
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits.max: "8"}, kind: item}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits.max: "9"}}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: config.get, args: {namespace: app, path: limits.max, kind: item}, expect: {result: "8"}}
  - {actor: a, op: config.get, args: {namespace: app, path: limits.max, kind: path}, expect: {result: "7"}}
  # Two documents have the value.
  - {actor: a, op: config.publish, args: {namespace: web, items: {_.yaml: "name: all\n---\nspring.config.activate.on-profile: dev\nname: dev\n"}}}
  - {actor: a, op: config.publish, args: {namespace: web, items: {name: new}}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: config.publish, args: {namespace: web, items: {name: new}, profile: dev}}
  - {actor: a, op: config.get, args: {namespace: web, path: name, profile: dev}, expect: {result: new}}
  - {actor: a, op: config.get, args: {namespace: web, path: name, profile: ""}, expect: {result: all}}
