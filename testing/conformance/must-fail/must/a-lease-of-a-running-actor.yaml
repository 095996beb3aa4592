schema: 1
id: must/a-lease-of-a-running-actor
about: A lease that remains is detected while its actor still runs.
clauses: [M-4]
fails_at: "1"
actors:
  a: {}
steps:
  - {actor: a, op: lease.grant, args: {ttl: 600}}
  - {ctl: leases, args: {count: 0, within: 0.2}}
