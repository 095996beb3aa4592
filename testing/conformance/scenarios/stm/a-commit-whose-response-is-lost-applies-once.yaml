schema: 1
id: stm/a-commit-whose-response-is-lost-applies-once
about: A read, a commit and an increment succeed although their responses are lost, and apply once.
clauses: [T-3, T-4]
needs_folkmoot: true
actors:
  a: {}
steps:
  - {actor: a, op: kv.put, args: {key: k/0, value: "1000000"}}
  - {ctl: mute, args: {client: a, after: k/0}}
  - {actor: a, op: client.stm, args: {prefix: k/, count: 1}, async: true, save: commit}
  - {ctl: muted, args: {client: a}}
  - {ctl: mute, args: {client: a, after: "1000001"}}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: wait_until, args: {prefix: k/0, value: "1000001"}}
  - {ctl: muted, args: {client: a}}
  - {ctl: drop_streams, args: {client: a}}
  - {await: commit, expect: {result: {value: 1000001}}}
  - {ctl: mute, args: {client: a, after: "1000002"}}
  - {actor: a, op: client.increment, args: {key: k/0, by: 1}, async: true, save: increment}
  - {ctl: wait_until, args: {prefix: k/0, value: "1000002"}}
  - {ctl: muted, args: {client: a}}
  - {ctl: drop_streams, args: {client: a}}
  - {await: increment, expect: {result: {value: 1000002}}}
  - {actor: a, op: client.increment, args: {key: k/0, by: 0}, expect: {result: {value: 1000002}}}
