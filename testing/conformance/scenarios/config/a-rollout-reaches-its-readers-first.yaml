schema: 1
id: config/a-rollout-reaches-its-readers-first
about: A rollout reaches the readers with its label, a publisher waits for them, and a rejected release is taken back.
clauses: [CF-8, CF-17]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: old}}}
  - {actor: a, op: config.open, args: {namespace: app, validate: true}, save: others}
  - {actor: b, op: config.open, args: {namespace: app, attrs: {ring: canary}}, save: canary}
  - {ctl: wait_until, args: {prefix: config/app/readers/, count: 2}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: new}, attrs: {ring: canary}}, save: staged}
  - {actor: a, op: config.wait, args: {namespace: app, revision: $staged.revision, min_readers: 1}, expect: {result: [{labels: {ring: canary}, release: 2, state: current}]}}
  - {actor: b, op: config.current, args: {handle: canary}, expect: {result: {name: new}}}
  - {actor: a, op: config.current, args: {handle: others}, expect: {result: {name: old}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: other}}, expect: {error: FAILED_PRECONDITION}}
  - {actor: a, op: config.abort, args: {namespace: app}, expect: {result: {kind: abort}}}
  - {actor: b, collect: canary, until: {new: {name: old}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: new}, attrs: {ring: canary}}}
  - {actor: a, op: config.promote, args: {namespace: app}, expect: {result: {number: 5, paths: [name]}}}
  - {actor: a, collect: others, until: {new: {name: new}}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: new}}, save: promoted}
  - {actor: a, op: config.wait, args: {namespace: app, revision: $promoted.revision, min_readers: 1}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: bad, limits/min: "9"}}, save: bad}
  - {actor: a, op: config.wait, args: {namespace: app, revision: $bad.revision, min_readers: 1}, expect: {error: REJECTED}}
  - {actor: a, op: config.get, args: {namespace: app, path: name}, expect: {result: new}}
  - {actor: a, op: config.readers, args: {namespace: app}, expect: {result: {$len: 2}}}
  - {actor: a, op: stream.close, args: {handle: others}}
  - {actor: b, op: stream.close, args: {handle: canary}}
  - {ctl: wait_until, args: {prefix: config/app/readers/, count: 0}}
