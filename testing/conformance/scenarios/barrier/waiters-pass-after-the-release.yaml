schema: 1
id: barrier/waiters-pass-after-the-release
about: A barrier blocks until it is released, also for a waiter that misses the release in a compaction.
clauses: [B-1]
actors:
  a: {}
steps:
  - {actor: a, op: barrier.wait, args: {name: gate}}
  - {actor: a, op: barrier.hold, args: {name: gate}, expect: {result: {changed: true}}}
  - {actor: a, op: barrier.hold, args: {name: gate}, expect: {result: {changed: false}}}
  - {actor: a, op: barrier.wait, args: {name: gate}, async: true, save: passed}
  - {actor: a, op: barrier.wait, args: {name: gate, timeout: 0.3}, expect: {error: DEADLINE_EXCEEDED}}
  - {pending: passed}
  - {actor: a, op: barrier.release, args: {name: gate}, expect: {result: {changed: true}}}
  - {await: passed}
  - {actor: a, op: barrier.release, args: {name: gate}, expect: {result: {changed: false}}}
  - {actor: a, op: barrier.hold, args: {name: gate}}
  - {actor: a, op: barrier.wait, args: {name: gate}, async: true, save: passed}
  - {pending: passed}
  - {ctl: refuse, args: {client: a}}
  - {ctl: delete, args: {key: gate}}
  - {ctl: put, args: {key: x, value: x}}
  - {ctl: compact}
  - {ctl: heal, args: {client: a}}
  - {await: passed}
