schema: 1
id: mutex/a-call-cancelled-during-an-outage-leaves-no-key
about: A lock call that is cancelled while the store does not respond deletes its key once the store responds again.
clauses: [M-4, C-4]
actors:
  a: {ttl: 30}
steps:
  # A new connection sends no request before the store has responded.
  - {actor: a, op: kv.get, args: {key: k}}
  - {ctl: partition, args: {client: a, ways: from_store}}
  - {actor: a, op: mutex.lock, args: {name: m}, async: true, save: g}
  - {ctl: wait_until, args: {prefix: m/, count: 1}}
  - {cancel: g}
  # Longer than the request timeout.
  - {ctl: hourglass, args: {seconds: 7}, within: 40}
  - {ctl: drop_streams, args: {client: a}}
  - {ctl: heal, args: {client: a}}
  - {ctl: wait_until, args: {prefix: m/, count: 0, within: 12}}
  - {actor: a, op: session.check}
  - {actor: a, op: mutex.lock, args: {name: m}, save: g}
