schema: 1
id: view/a-view-follows-its-prefix
about: A view has the keys of its prefix at one revision, and a caller can wait for its own write.
clauses: [V-1]
actors:
  a: {}
steps:
  - {ctl: put, args: {key: v/a, value: one}}
  - {actor: a, op: view.open, args: {prefix: v/}, save: v}
  - {actor: a, op: view.get, args: {handle: v, key: v/a}, expect: {result: {value: one}}}
  - {ctl: put, args: {key: w, value: outside}}
  - {actor: a, op: kv.txn, args: {then: [{delete: {key: v/a}}, {put: {key: v/b, value: two}}]}, save: moved}
  - {actor: a, op: view.wait_for, args: {handle: v, revision: $moved.revision}}
  - actor: a
    op: view.snapshot
    args: {handle: v}
    expect: {result: {revision: $moved.revision, stale: false, kvs: [{key: v/b, value: two}]}}
  - {actor: a, op: view.get, args: {handle: v, key: v/a}, expect: {result: null}}
  - {actor: a, op: view.get, args: {handle: v, key: w}, expect: {result: null}}
  - {actor: a, op: view.wait_for, args: {handle: v, revision: 1000}, async: true, save: future}
  - {pending: future}
  - {cancel: future}
  - {actor: a, op: view.close, args: {handle: v}}
