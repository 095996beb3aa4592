schema: 1
id: semaphore/the-smallest-limit-holds
about: If clients disagree about the limit, the smallest one holds. A limit of 0 is rejected.
clauses: [SE-2]
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: client.lock, args: {name: s, mode: semaphore, limit: 0}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: client.lock, args: {name: s, mode: semaphore, limit: 1}, save: small}
  - {actor: b, op: client.lock, args: {name: s, mode: semaphore, limit: 3}, async: true, save: large}
  - {ctl: wait_until, args: {prefix: s/, count: 2}}
  - {pending: large}
  - {actor: a, op: mutex.unlock, args: {handle: small}, expect: {result: {held: true}}}
  - {await: large}
  - actor: a
    op: client.lock
    args: {name: s, mode: semaphore, limit: 1, timeout: 0.3}
    expect: {error: DEADLINE_EXCEEDED}
  - {actor: b, op: mutex.unlock, args: {handle: large}, expect: {result: {held: true}}}
  - {ctl: wait_until, args: {prefix: s/, count: 0}}
