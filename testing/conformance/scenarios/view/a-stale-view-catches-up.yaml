schema: 1
id: view/a-stale-view-catches-up
about: A disconnected view reports that it is stale, keeps its keys, and catches up despite a compaction.
clauses: [V-2]
actors:
  a: {}
steps:
  - {ctl: put, args: {key: v/a, value: one}}
  - {actor: a, op: view.open, args: {prefix: v/}, save: v}
  - {ctl: refuse, args: {client: a}}
  - {ctl: delete, args: {key: v/a}}
  - {ctl: put, args: {key: v/b, value: two}}
  - {actor: a, op: view.snapshot, args: {handle: v}, eventually: {stale: true, kvs: [{key: v/a}]}}
  - {ctl: put, args: {key: x, value: x}}
  - {ctl: compact}
  - {ctl: heal, args: {client: a}}
  - {actor: a, op: view.snapshot, args: {handle: v}, eventually: {stale: false, kvs: [{key: v/b}]}}
  - {actor: a, op: view.close, args: {handle: v}}
