schema: 1
id: kv/a-write-whose-response-is-lost-applies-once
about: A put, a transaction and a deletion whose responses are lost return their original responses, and apply once.
clauses: [C-3]
needs_folkmoot: true
actors:
  a: {}
steps:
  - {actor: a, op: kv.put, args: {key: k, value: before}}
  - {ctl: mute, args: {client: a, after: second}}
  - {actor: a, op: kv.put, args: {key: k, value: second, prev: true}, async: true, save: put}
  - {ctl: wait_until, args: {prefix: k, value: second}}
  - {ctl: put, args: {key: k, value: third}}
  - {ctl: drop_streams, args: {client: a}}
  - {await: put, expect: {result: {prev: {value: before}}}}
  - {ctl: mute, args: {client: a, after: fourth}}
  - actor: a
    op: kv.txn
    args: {if: [{key: k, target: value, is: "=", to: third}], then: [{put: {key: k, value: fourth}}]}
    async: true
    save: txn
  - {ctl: wait_until, args: {prefix: k, value: fourth}}
  - {ctl: drop_streams, args: {client: a}}
  - {await: txn, expect: {result: {succeeded: true}}}
  - {actor: a, op: kv.get, args: {key: k}, expect: {result: {kvs: [{value: fourth, version: 4}]}}}
  - {ctl: put, args: {key: doomed, value: first}}
  - {ctl: mute, args: {client: a, after: doomed}}
  - {actor: a, op: kv.delete, args: {key: doomed}, async: true, save: deletion}
  - {ctl: wait_until, args: {prefix: doomed, count: 0}}
  - {ctl: put, args: {key: doomed, value: again}}
  - {ctl: drop_streams, args: {client: a}}
  - {await: deletion, expect: {result: {deleted: 1}}}
  - {actor: a, op: kv.get, args: {key: doomed}, expect: {result: {kvs: [{value: again}]}}}
