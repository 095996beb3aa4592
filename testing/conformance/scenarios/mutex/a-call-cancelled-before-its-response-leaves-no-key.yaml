schema: 1
id: mutex/a-call-cancelled-before-its-response-leaves-no-key
about: A lock call that is cancelled after the store created its key, but before the response, deletes the key.
clauses: [M-4, C-4]
actors:
  a: {ttl: 10}
steps:
  # A new connection sends no request before the store has responded.
  - {actor: a, op: kv.get, args: {key: k}}
  - {ctl: partition, args: {client: a, ways: from_store}}
  - {actor: a, op: mutex.lock, args: {name: m}, async: true, save: g}
  - {ctl: wait_until, args: {prefix: m/, count: 1}}
  - {cancel: g}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: heal, args: {client: a}}
  - {ctl: wait_until, args: {prefix: m/, count: 0, within: 8}}
  - {actor: a, op: session.check}
  - {actor: a, op: mutex.lock, args: {name: m}, save: g}
