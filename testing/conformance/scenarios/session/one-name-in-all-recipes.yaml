schema: 1
id: session/one-name-in-all-recipes
about: Every recipe stores the instance id, also for a leader that publishes a value of its own.
clauses: [C-20]
leaves_leases: true
actors:
  web: {ttl: 15}
steps:
  - {actor: web, op: mutex.lock, args: {name: m}, save: guard}
  - {actor: web, op: kv.get, args: {prefix: m/}, expect: {result: {kvs: [{value: {$prefix: "web:"}}]}}}
  - {actor: web, op: election.campaign, args: {name: e, value: own}, save: leader}
  - {actor: web, op: kv.get, args: {key: .folkmoot/recipes/e/election}, expect: {result: {kvs: [{value: {$prefix: "\nweb:"}}]}}}
  - {actor: web, op: registry.register, args: {namespace: n, service: s, addr: "h:1"}, save: instance, expect: {result: {id: web}}}
  - {actor: web, op: config.publish, args: {namespace: c, items: {name: good}}}
  - {actor: web, op: config.open, args: {namespace: c}, save: config}
  - {actor: web, op: kv.get, args: {prefix: config/c/readers/}, eventually: {kvs: [{value: {$has: '"id":"web"'}}]}}
  - {actor: web, op: client.shards, args: {name: g, count: 1, key: work/}, async: true, save: shards}
  - {actor: web, op: kv.get, args: {key: g/partitions/0}, eventually: {kvs: [{value: {$prefix: "web:"}}]}}
  - {cancel: shards}
  - {ctl: put, args: {key: j/requested, value: ""}}
  - {actor: web, op: client.every, args: {name: j, schedule: 240000h, key: runs/}, async: true, save: job}
  - {actor: web, op: kv.get, args: {key: j/last}, eventually: {kvs: [{value: {$has: '"runner":"web:'}}]}}
  - {cancel: job}
  - {ctl: wait_until, args: {prefix: j/members/, count: 0}}
