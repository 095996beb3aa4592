schema: 1
id: stm/a-counter-never-overflows
about: A counter starts at 0. An overflow, or a value that is not a number, is rejected and changes nothing.
clauses: [T-4]
actors:
  a: {}
steps:
  - {actor: a, op: client.increment, args: {key: c, by: 5}, expect: {result: {value: 5}}}
  - {actor: a, op: client.increment, args: {key: c, by: -7}, expect: {result: {value: -2}}}
  - {ctl: put, args: {key: c, value: "9223372036854775807"}}
  - {actor: a, op: client.increment, args: {key: c, by: 1}, expect: {error: FAILED_PRECONDITION}}
  - {ctl: keys, args: {prefix: c}, expect: {result: {keys: [{value: "9223372036854775807"}]}}}
  - {ctl: put, args: {key: c, value: many}}
  - {actor: a, op: client.increment, args: {key: c, by: 1}, expect: {error: FAILED_PRECONDITION}}
