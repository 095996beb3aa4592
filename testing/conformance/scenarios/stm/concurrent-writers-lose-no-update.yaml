schema: 1
id: stm/concurrent-writers-lose-no-update
about: Transactions read their own writes, and concurrent transactions and increments all count.
clauses: [T-1, T-4]
actors:
  a: {}
steps:
  - {actor: a, op: client.stm, args: {prefix: k/, count: 2}, expect: {result: {value: 1}}}
  # The delay makes the calls read the same values, so that their commits conflict.
  - {ctl: delay, args: {client: a, ms: 30}}
  - {actor: a, op: client.stm, args: {prefix: k/, count: 2}, async: true, save: first}
  - {actor: a, op: client.stm, args: {prefix: k/, count: 2}, async: true, save: second}
  - {actor: a, op: client.increment, args: {key: k/1, by: 10}, async: true, save: third}
  - {actor: a, op: client.increment, args: {key: k/1, by: 100}}
  - {await: first}
  - {await: second}
  - {await: third}
  - {ctl: keys, args: {prefix: k/}, expect: {result: {keys: [{value: "3"}, {value: "113"}]}}}
