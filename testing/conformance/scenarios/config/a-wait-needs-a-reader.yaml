schema: 1
id: config/a-wait-needs-a-reader
about: A wait that no reader confirms fails unless the publisher allows that, and the release stays.
clauses: [CF-20]
leaves_leases: true
actors:
  a: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: first}}, save: first}
  - {actor: a, op: config.wait, args: {namespace: app, revision: $first.revision, min_readers: 1, timeout: 1}, expect: {error: FAILED_PRECONDITION}}
  - {actor: a, op: config.get, args: {namespace: app, path: name}, expect: {result: first}}
  - {actor: a, op: config.wait, args: {namespace: app, revision: $first.revision, min_readers: 0}, expect: {result: []}}
