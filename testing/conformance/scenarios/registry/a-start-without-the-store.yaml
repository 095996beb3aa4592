schema: 1
id: registry/a-start-without-the-store
about: An instance that starts during an outage is registered when the store is back.
clauses: [R-11]
actors:
  a: {}
steps:
  - {ctl: refuse, args: {client: a}}
  - {actor: a, op: registry.register, args: {namespace: n, service: s, id: a, addr: "h:1"}, save: r}
  - {ctl: heal, args: {client: a}}
  - {actor: a, collect: r, until: {event: reregistered}}
  - {actor: a, op: registry.resolve, args: {namespace: n, service: s}, expect: {result: [{id: a}]}}
