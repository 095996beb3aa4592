schema: 1
id: job/invalid-schedules-are-rejected
about: A schedule that is malformed or never fires, and an unknown time zone, are rejected without a write.
clauses: [J-6]
actors:
  a: {}
steps:
  - {actor: a, op: client.every, args: {name: j, schedule: often, key: r/}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: client.every, args: {name: j, schedule: 0s, key: r/}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: client.every, args: {name: j, schedule: "0 0 30 2 *", key: r/}, expect: {error: INVALID_ARGUMENT}}
  - actor: a
    op: client.every
    args: {name: j, schedule: "0 0 * * *", time_zone: Mars/Olympus, key: r/}
    expect: {error: INVALID_ARGUMENT}
  - {ctl: keys, args: {prefix: j}, expect: {result: {count: 0}}}
