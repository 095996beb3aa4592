schema: 1
id: config/a-reader-catches-up-after-a-partition
about: A reader that cannot reach the leader follows changes through other members, and catches up after a partition.
clauses: [CF-5, C-2, matrix]
members: 3
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: one}}}
  - {actor: b, op: config.open, args: {namespace: app}, save: c}
  - {actor: b, collect: c, expect: {result: {items: [{new: {name: one}}]}}}
  - {ctl: refuse, args: {client: b, member: leader}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: two}}}
  - {actor: b, collect: c, until: {new: {name: two}}}
  - {ctl: move_leader}
  - {ctl: heal, args: {client: b}}
  - {ctl: partition, args: {client: b}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: three}}, eventually: {revision: {$any: true}}}
  - {ctl: heal, args: {client: b}}
  - {actor: b, collect: c, until: {new: {name: three}}}
