schema: 1
id: config/a-restored-store-is-followed
about: After the store is restored from a backup, readers receive the restored configuration.
clauses: [CF-5, C-5, matrix]
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: old}}}
  - {ctl: back_up}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: new}}, eventually: {revision: {$any: true}}}
  - {ctl: put, args: {key: config/app/items/limits/max, value: "7"}}
  - {actor: b, op: config.open, args: {namespace: app}, save: c}
  - {actor: b, collect: c, until: {new: {name: new, limits: {max: 7}}}}
  - {ctl: restore}
  - {actor: b, collect: c, until: {new: {name: old, limits: {max: 0}}}}
