schema: 1
id: election/an-unhealthy-leader-resigns
about: A leader whose health check fails records why and resigns. It campaigns again only once the check passes.
clauses: [E-9]
actors:
  a: {}
  b: {ttl: 15}
steps:
  - {actor: a, op: client.lead, args: {name: e, value: a, key: work, down_while: stuck}, async: true, save: done}
  - {ctl: wait_until, args: {prefix: work, count: 1}}
  - {actor: b, op: watch.open, args: {key: .folkmoot/recipes/e/election}, save: record}
  - {ctl: put, args: {key: stuck, value: "1"}}
  - {actor: b, op: election.campaign, args: {name: e, value: b}, within: 45, save: successor}
  - {actor: b, collect: record, expect: {result: {events: [{event: put, value: {$prefix: "health check failed: stuck\na:"}}]}}}
  # That is enough time for two checks.
  - {ctl: hourglass, args: {seconds: 6}}
  - {ctl: keys, args: {prefix: e/}, expect: {result: {count: 1}}}
  - {ctl: delete, args: {key: stuck}}
  - {actor: b, op: election.resign, args: {handle: successor}}
  - {actor: b, op: kv.get, args: {key: work}, within: 30, eventually: {kvs: [{version: 2}]}}
  - {ctl: delete, args: {key: work}}
  - {await: done, expect: {result: {token: {$gt: $successor.token}}}}
