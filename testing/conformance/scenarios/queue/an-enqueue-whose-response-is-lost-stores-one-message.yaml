schema: 1
id: queue/an-enqueue-whose-response-is-lost-stores-one-message
about: An enqueue whose response is lost succeeds, and does not store its message again after that has been removed.
clauses: [Q-3]
needs_folkmoot: true
actors:
  a: {}
steps:
  - {actor: a, op: kv.put, args: {key: k, value: before}}
  - {ctl: mute, args: {client: a, after: payload}}
  - {actor: a, op: queue.enqueue, args: {name: q, value: payload}, async: true, save: sent}
  - {ctl: wait_until, args: {prefix: q/items/, count: 1}}
  - {ctl: delete, args: {prefix: q/items/}, expect: {result: {deleted: 1}}}
  - {ctl: drop_streams, args: {client: a}}
  - {await: sent}
  - {ctl: keys, args: {prefix: q/items/}, expect: {result: {count: 0}}}
