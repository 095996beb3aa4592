schema: 1
id: kv/a-lost-large-response-is-ambiguous
about: A lost response that is too large to remember gives an error, which reports that the write may have been applied.
clauses: [C-3, C-8]
actors:
  a: {}
steps:
  - {actor: a, op: kv.fill, args: {prefix: many/, count: 130}}
  - {actor: a, op: kv.put, args: {key: k, value: before}}
  - {ctl: partition, args: {client: a, ways: from_store}}
  - {actor: a, op: kv.txn, args: {then: [{put: {key: k, value: after}}, {get: {prefix: many/}}]}, async: true, save: put}
  - {ctl: wait_until, args: {prefix: k, value: after}}
  - {ctl: put, args: {key: k, value: later}}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: heal, args: {client: a}}
  - {await: put, expect: {error: {code: AMBIGUOUS, maybe_applied: true, retryable: false}}}
  - {actor: a, op: kv.get, args: {key: k}, expect: {result: {kvs: [{value: later, version: 3}]}}}
