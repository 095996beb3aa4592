schema: 1
id: registry/a-withdrawn-registration-has-no-later-effect
about: A registration that begins and ends while the store is unreachable takes no effect later.
clauses: [R-1, R-11]
actors:
  a: {}
steps:
  - {ctl: refuse, args: {client: a}}
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1", ttl: 4}, save: r}
  - {actor: a, op: registration.deregister, args: {handle: r}}
  - {ctl: heal, args: {client: a}}
  - {ctl: hourglass, args: {seconds: 2}}
  - {ctl: keys, args: {prefix: services/}, expect: {result: {count: 0}}}
  - {actor: a, op: registry.register, args: {namespace: prod, service: gw, id: one, addr: "h:1", ttl: 4}, save: r, eventually: {id: one}}
