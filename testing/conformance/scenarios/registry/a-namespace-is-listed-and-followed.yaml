schema: 1
id: registry/a-namespace-is-listed-and-followed
about: The services of a namespace are listed and followed together, although their instances have the same id.
clauses: [R-12]
actors:
  a: {}
steps:
  - {ctl: put, args: {key: services/n/s/a, value: '{"Addr":"h:1","Metadata":{"zone":"z"}}'}}
  - {ctl: put, args: {key: services/n/s-t/a, value: '{"Addr":"h:2","Metadata":{"checks":[{"id":"c","name":"c","status":"UP"}]}}'}}
  - {ctl: put, args: {key: services/n/damaged/a, value: '{'}}
  - {ctl: put, args: {key: services/n2/u/a, value: '{"Addr":"h:3"}'}}
  - {actor: a, op: registry.services, args: {namespace: n}, expect: {result: {names: [s, s-t]}}}
  - {actor: a, op: registry.services, args: {namespace: n, filter: {zone: z}}, expect: {result: {names: [s]}}}
  - {actor: a, op: registry.subscribe_all, args: {namespace: n}, save: sub}
  - {actor: a, collect: sub, expect: {result: {last: {instances: [{addr: "h:2"}, {addr: "h:1"}]}}}}
  - {ctl: put, args: {key: services/n/v/a, value: '{"Addr":"h:4"}'}}
  - {actor: a, collect: sub, until: {added: [{addr: "h:4"}]}}
