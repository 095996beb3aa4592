schema: 1
id: semaphore/permits-are-granted-in-order
about: A semaphore admits up to its limit, and the first waiter enters when any holder leaves.
clauses: [SE-1, M-14]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: client.lock, args: {name: s, mode: semaphore, limit: 2}, save: first}
  - {actor: b, op: client.lock, args: {name: s, mode: semaphore, limit: 2}, save: second}
  - {actor: b, op: client.lock, args: {name: s, mode: semaphore, limit: 2}, async: true, save: third}
  - {ctl: wait_until, args: {prefix: s/, count: 3}}
  - {actor: a, op: client.lock, args: {name: s, mode: semaphore, limit: 2}, async: true, save: fourth}
  - {ctl: wait_until, args: {prefix: s/, count: 4}}
  - {actor: a, op: client.locks, expect: {result: [{name: s, kind: semaphore}, {name: s, kind: semaphore}]}}
  - {pending: third}
  - {actor: a, op: mutex.unlock, args: {handle: first}, expect: {result: {held: true}}}
  - {await: third}
  - {pending: fourth}
  - {actor: b, op: mutex.unlock, args: {handle: third}, expect: {result: {held: true}}}
  - {await: fourth}
  - {ctl: delete, args: {key: $second.key}}
  - {actor: b, op: guard.put, args: {handle: second, key: d, value: b}, expect: {error: NOT_HELD}}
  - {actor: b, op: mutex.unlock, args: {handle: second}, expect: {result: {held: false}}}
  - {actor: a, op: guard.put, args: {handle: fourth, key: d, value: a}}
  - {actor: a, op: mutex.unlock, args: {handle: fourth}, expect: {result: {held: true}}}
