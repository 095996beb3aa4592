schema: 1
id: environment/queues-and-barriers-are-separate
about: A message, a barrier and a permit belong to one environment.
clauses: [C-22]
actors:
  a: {environment: prod}
  b: {environment: staging}
steps:
  - {actor: a, op: queue.enqueue, args: {name: q, value: prod}}
  - {actor: b, op: queue.enqueue, args: {name: q, value: staging}}
  - {actor: b, op: queue.receive, args: {name: q}, save: mb, expect: {result: {value: staging}}}
  - {actor: b, op: queue.ack, args: {handle: mb}}
  - {actor: a, op: queue.receive, args: {name: q}, save: ma, expect: {result: {value: prod, attempt: 1}}}
  - {actor: a, op: queue.ack, args: {handle: ma}}
  - {actor: a, op: barrier.hold, args: {name: gate}}
  - {actor: b, op: barrier.wait, args: {name: gate}}
  - {actor: b, op: barrier.release, args: {name: gate}, expect: {result: {changed: false}}}
  - {actor: a, op: client.lock, args: {name: s, mode: semaphore, limit: 1}, save: pa}
  - {actor: b, op: client.lock, args: {name: s, mode: semaphore, limit: 1}, save: pb}
  - {actor: a, op: mutex.unlock, args: {handle: pa}, expect: {result: {held: true}}}
  - {actor: b, op: mutex.unlock, args: {handle: pb}, expect: {result: {held: true}}}
