schema: 1
id: mutex/a-lock-whose-response-is-lost-is-acquired-once
about: A lock call whose response is lost acquires the lock once, with the same key.
clauses: [M-2, C-4]
actors:
  a: {ttl: 10}
steps:
  # A new connection sends no request before the store has responded.
  - {actor: a, op: kv.get, args: {key: k}}
  - {ctl: partition, args: {client: a, ways: from_store}}
  - {actor: a, op: mutex.lock, args: {name: m}, async: true, save: g}
  - {ctl: wait_until, args: {prefix: m/, count: 1}, save: line}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: heal, args: {client: a}}
  - {await: g, expect: {result: {token: $line.keys.0.create_revision}}}
  - {actor: a, op: guard.put, args: {handle: g, key: d, value: v}}
