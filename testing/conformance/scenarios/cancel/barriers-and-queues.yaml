schema: 1
id: cancel/barriers-and-queues
about: Waits for barriers and messages that are cancelled at random moments leave no key and no lease.
clauses: [M-4, Q-2]
actors:
  a: {}
steps:
  - {actor: a, op: barrier.hold, args: {name: gate}}
  - {actor: a, op: random.cancel, args: {op: barrier.wait, args: {name: gate}}}
  - {actor: a, op: random.cancel, args: {op: barrier.double, args: {name: d, count: 10000, key: w}}}
  - {ctl: wait_until, args: {prefix: d/, count: 0, within: 10}}
  - {actor: a, op: random.cancel, args: {op: queue.receive, args: {name: q}, release: queue.release}}
  - {actor: a, op: queue.enqueue, args: {name: q, value: one}}
  - actor: a
    op: random.cancel
    args: {op: queue.receive, args: {name: q, retry_delay: 0, max_attempts: 10000}, release: queue.release}
  - {ctl: wait_until, args: {prefix: q/claims/, count: 0, within: 10}}
  - {actor: a, op: queue.receive, args: {name: q, max_attempts: 10000}, save: message, expect: {result: {value: one}}}
  - {actor: a, op: queue.ack, args: {handle: message}}
  - {ctl: wait_until, args: {prefix: q/, count: 0, within: 10}}
  - {ctl: leases, args: {count: 0, within: 40}, within: 45}
