schema: 1
id: semaphore/a-waiter-survives-faults
about: A waiter keeps its one key through a lost response and a compaction.
clauses: [SE-1]
actors:
  a: {}
  b: {}
steps:
  - {actor: b, op: client.lock, args: {name: s, mode: semaphore, limit: 2}, save: first}
  - {actor: b, op: client.lock, args: {name: s, mode: semaphore, limit: 2}, save: second}
  - {ctl: mute, args: {client: a, after: s/limit-2/}}
  - {actor: a, op: client.lock, args: {name: s, mode: semaphore, limit: 2}, async: true, save: third}
  - {ctl: wait_until, args: {prefix: s/, count: 3}, save: queue}
  - {ctl: muted, args: {client: a}}
  - {ctl: drop_streams, args: {client: a}}
  - {pending: third, for: 0.3}
  - {ctl: refuse, args: {client: a}}
  - {actor: b, op: mutex.unlock, args: {handle: first}, expect: {result: {held: true}}}
  - {ctl: put, args: {key: x, value: x}}
  - {ctl: compact}
  - {ctl: heal, args: {client: a}}
  - {await: third, expect: {result: {token: $queue.revision}}}
  - {actor: b, op: mutex.unlock, args: {handle: second}, expect: {result: {held: true}}}
  - {actor: a, op: mutex.unlock, args: {handle: third}, expect: {result: {held: true}}}
