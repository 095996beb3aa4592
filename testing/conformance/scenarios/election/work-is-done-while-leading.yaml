schema: 1
id: election/work-is-done-while-leading
about: A leader keeps its leadership until its work ends. If the leadership is lost before, the call fails at once.
clauses: [E-6]
actors:
  a: {ttl: 10}
  b: {ttl: 10}
steps:
  - {actor: a, op: election.run, args: {name: e, value: a, key: work}, async: true, save: done}
  - {ctl: wait_until, args: {prefix: work, count: 1}}
  - {actor: b, op: election.leader, args: {name: e}, expect: {result: {value: a}}}
  - {ctl: delete, args: {key: work}}
  - {await: done, expect: {result: {key: {$prefix: e/}}}}
  - {actor: b, op: election.leader, args: {name: e}, expect: {result: null}}
  - {actor: a, op: election.run, args: {name: e, value: a, key: work}, async: true, save: done}
  - {ctl: wait_until, args: {prefix: work, count: 1}}
  - {ctl: delete, args: {prefix: e/}}
  - {await: done, expect: {error: NOT_LEADER}}
  - {actor: a, op: session.check}
