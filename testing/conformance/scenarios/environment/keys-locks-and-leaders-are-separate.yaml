schema: 1
id: environment/keys-locks-and-leaders-are-separate
about: >-
  Two environments and a client without one use the same names, and share no key, watch, lock or election. That holds
  with authentication too.
clauses: [C-22, M-14]
actors:
  a: {environment: prod, user: root, password: secret, ttl: 30}
  b: {environment: prod-2, user: root, password: secret, ttl: 30}
  c: {user: root, password: secret, ttl: 30}
steps:
  - {actor: b, op: watch.open, args: {prefix: k}, save: changes}
  - {actor: a, op: kv.put, args: {key: k, value: prod}}
  - {actor: b, op: kv.get, args: {key: k}, expect: {result: {count: 0}}}
  - {actor: c, op: kv.put, args: {key: k, value: none}}
  - {actor: b, op: kv.put, args: {key: k, value: second}}
  - {actor: b, collect: changes, expect: {result: {events: [{key: k, value: second}]}}}
  - {actor: b, op: kv.delete, args: {prefix: k}, expect: {result: {deleted: 1}}}
  - {ctl: keys, args: {prefix: .folkmoot/environments/}, expect: {result: {keys: [{key: .folkmoot/environments/prod/k, value: prod}]}}}
  - {ctl: keys, args: {prefix: k}, expect: {result: {keys: [{key: k, value: none}]}}}
  - {actor: a, op: mutex.try_lock, args: {name: m, owner: prod}, save: ga}
  - {actor: b, op: mutex.try_lock, args: {name: m, owner: second}, save: gb}
  - {actor: c, op: client.locks, expect: {result: []}}
  - {actor: c, op: mutex.try_lock, args: {name: m, owner: none}, save: gc}
  - {actor: a, op: client.locks, expect: {result: [{name: m, owner: prod, waiters: 0}]}}
  - {ctl: enable_auth, args: {password: secret}}
  - {actor: a, op: election.campaign, args: {name: e, value: prod}, save: la}
  - {actor: c, op: election.leader, args: {name: e}, expect: {result: null}}
  - {actor: b, op: election.campaign, args: {name: e, value: second}, save: lb}
  - {actor: b, op: guard.put, args: {handle: lb, key: k, value: fenced}}
  - {actor: a, op: election.leader, args: {name: e}, expect: {result: {value: prod}}}
  - {actor: a, op: kv.get, args: {prefix: k}, expect: {result: {kvs: [{key: k, value: prod}]}}}
  - {actor: b, op: kv.get, args: {prefix: k}, expect: {result: {kvs: [{key: k, value: fenced}]}}}
