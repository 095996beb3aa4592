schema: 1
id: mutex/keys-of-other-programs-share-the-queue
about: A waiter also waits for earlier keys that other programs have put into the queue.
clauses: [M-2, M-3, M-14]
actors:
  a: {ttl: 10}
steps:
  - {actor: a, op: kv.put, args: {key: m/7f0000000000abcd, value: "", lease: session}}
  - {actor: a, op: mutex.try_lock, args: {name: m}, save: g, expect: {error: WOULD_BLOCK}}
  - {actor: a, op: mutex.lock, args: {name: m}, async: true, save: g}
  - {ctl: wait_until, args: {prefix: m/, count: 2}}
  - {actor: a, op: kv.put, args: {key: m/7f0000000000abcd, value: again, lease: session}}
  - {pending: g}
  - {actor: a, op: client.locks, expect: {result: [{name: m, kind: blocked, owner: m/7f0000000000abcd, waiters: 1}]}}
  - {ctl: delete, args: {key: m/7f0000000000abcd}}
  - {await: g}
  - {actor: a, op: guard.put, args: {handle: g, key: d, value: v}}
