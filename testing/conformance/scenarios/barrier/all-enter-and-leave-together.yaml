schema: 1
id: barrier/all-enter-and-leave-together
about: Work starts when all have entered, and calls return when all have left. Other participants are rejected.
clauses: [B-2, B-3]
actors:
  a: {}
  b: {}
steps:
  - actor: a
    op: barrier.double
    args: {name: d, count: 2, timeout: 0.3, key: w/a}
    expect: {error: DEADLINE_EXCEEDED}
  - {ctl: wait_until, args: {prefix: d/, count: 0}}
  - {actor: a, op: barrier.double, args: {name: d, count: 2, key: w/a}, async: true, save: da}
  - {ctl: wait_until, args: {prefix: d/waiters/, count: 1}}
  - {actor: b, op: barrier.double, args: {name: d, count: 3, key: w/c}, expect: {error: FAILED_PRECONDITION}}
  - {ctl: wait_until, args: {prefix: d/waiters/, count: 1}}
  - {ctl: keys, args: {prefix: w/}, expect: {result: {count: 0}}}
  - {actor: b, op: barrier.double, args: {name: d, count: 2, key: w/b}, async: true, save: db}
  - {ctl: wait_until, args: {prefix: w/, count: 2}}
  - {actor: b, op: barrier.double, args: {name: d, count: 2, key: w/c}, expect: {error: FAILED_PRECONDITION}}
  - {ctl: delete, args: {key: w/a}}
  - {pending: da}
  - {ctl: delete, args: {key: w/b}}
  - {await: da}
  - {await: db}
  - {ctl: wait_until, args: {prefix: d/, count: 0}}
  # The round stays closed after the participant that opened it has gone.
  - {actor: a, op: barrier.double, args: {name: d, count: 2, key: w/a}, async: true, save: da}
  - {ctl: wait_until, args: {prefix: d/waiters/, count: 1}}
  - {actor: b, op: barrier.double, args: {name: d, count: 2, key: w/b}, async: true, save: db}
  - {ctl: wait_until, args: {prefix: w/, count: 2}}
  - {cancel: db}
  - {ctl: leases, args: {count: 1, within: 10}}
  - {actor: b, op: barrier.double, args: {name: d, count: 2, key: w/c}, expect: {error: FAILED_PRECONDITION}}
  - {cancel: da}
  - {ctl: wait_until, args: {prefix: d/, count: 0}}
