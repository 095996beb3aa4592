schema: 1
id: stm/a-lost-commit-is-ambiguous
about: A lost read is repeated. A commit or an increment whose response is lost is not.
clauses: [T-3, T-4]
actors:
  a: {}
steps:
  - {ctl: put, args: {key: k/0, value: "1000000"}}
  - {ctl: mute, args: {client: a, after: k/0}}
  - {actor: a, op: client.stm, args: {prefix: k/, count: 1}, async: true, save: commit}
  - {ctl: muted, args: {client: a}}
  - {ctl: mute, args: {client: a, after: "1000001"}}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: wait_until, args: {prefix: k/0, value: "1000001"}}
  - {ctl: muted, args: {client: a}}
  - {ctl: mute, args: {client: a, after: "1000002"}}
  - {ctl: drop_streams, args: {client: a}}
  - {await: commit, expect: {error: AMBIGUOUS}}
  - {actor: a, op: client.increment, args: {key: k/0, by: 1}, async: true, save: increment}
  - {ctl: wait_until, args: {prefix: k/0, value: "1000002"}}
  - {ctl: muted, args: {client: a}}
  - {ctl: drop_streams, args: {client: a}}
  - {await: increment, expect: {error: AMBIGUOUS}}
  - {actor: a, op: client.increment, args: {key: k/0, by: 0}, expect: {result: {value: 1000002}}}
