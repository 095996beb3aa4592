schema: 1
id: config/profiles-select-documents
about: A reader receives the documents of its profiles, in both of Spring's formats.
clauses: [CF-3]
leaves_leases: true
actors:
  a: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {_.yaml: "name: all\n---\nspring.config.activate.on-profile: dev\nname: dev\n"}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {_.properties: "limits.max=1\n#---\nspring.config.activate.on-profile=dev & eu\nlimits.max=2\n"}}}
  - {actor: a, op: config.open, args: {namespace: app}, save: plain}
  - {actor: a, op: config.current, args: {handle: plain}, expect: {result: {name: all, limits: {max: 1}}}}
  - {actor: a, op: config.open, args: {namespace: app, profiles: [dev, eu]}, save: both}
  - {actor: a, op: config.current, args: {handle: both}, expect: {result: {name: dev, limits: {max: 2}}}}
