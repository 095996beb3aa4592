schema: 1
id: rwlock/readers-share-and-writers-exclude
about: Readers share a lock, a writer waits for all of them, and a later reader does not overtake it.
clauses: [RW-1, M-14]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: client.lock, args: {name: l, mode: read}, save: first}
  - {actor: a, op: client.lock, args: {name: l, mode: read}, save: second}
  - {actor: b, op: client.lock, args: {name: l, mode: write}, async: true, save: writer}
  - {ctl: wait_until, args: {prefix: l/, count: 3}}
  - {actor: a, op: client.lock, args: {name: l, mode: read}, async: true, save: late}
  - {ctl: wait_until, args: {prefix: l/, count: 4}}
  - {actor: b, op: client.locks, expect: {result: [{name: l, kind: read}, {name: l, kind: read}]}}
  - {actor: a, op: mutex.unlock, args: {handle: second}, expect: {result: {held: true}}}
  - {pending: writer}
  - {actor: a, op: mutex.unlock, args: {handle: first}, expect: {result: {held: true}}}
  - {await: writer}
  - {pending: late}
  - {actor: b, op: client.locks, expect: {result: [{name: l, kind: write, waiters: 1}]}}
  - {ctl: expire, args: {prefix: l/write/}}
  - {await: late}
  - actor: b
    op: guard.put
    args: {handle: writer, key: d, value: b}
    expect: {error: {code: {$in: [NOT_HELD, SESSION_LOST]}}}
  - {actor: a, op: mutex.unlock, args: {handle: late}, expect: {result: {held: true}}}
