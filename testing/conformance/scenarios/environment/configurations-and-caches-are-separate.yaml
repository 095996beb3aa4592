schema: 1
id: environment/configurations-and-caches-are-separate
about: >-
  A reader gets the values, the defaults and the cache file of its own environment, although all share one directory.
clauses: [C-22, CF-6]
leaves_leases: true
actors:
  a: {environment: prod}
  b: {environment: staging}
  c: {late: true, environment: prod}
  d: {late: true}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: prod}}}
  - {actor: b, op: config.publish, args: {namespace: base, items: {name: staging}}}
  - {actor: b, op: client.configs, expect: {result: [base]}}
  - {actor: a, op: config.open, args: {namespace: app, extends: [base], cache: true}, save: ca}
  - {actor: b, op: config.open, args: {namespace: app, extends: [base], cache: true}, save: cb}
  - {actor: b, collect: cb, expect: {result: {items: [{new: {name: staging}}]}}}
  - {actor: a, op: config.publish, args: {namespace: base, items: {name: unused}}}
  - {actor: b, op: config.publish, args: {namespace: app, items: {name: later}}}
  - {actor: b, collect: cb, expect: {result: {items: [{new: {name: later}}]}}}
  - {actor: a, op: config.current, args: {handle: ca}, expect: {result: {name: prod}}}
  - {ctl: refuse, args: {client: c}}
  - {ctl: refuse, args: {client: d}}
  - {actor: c, op: hello, args: {endpoints: $c.endpoints, folder: $c.folder, environment: prod, lazy: true}}
  - {actor: d, op: hello, args: {endpoints: $d.endpoints, folder: $d.folder, lazy: true}}
  - {actor: c, op: config.open, args: {namespace: app, extends: [base], cache: true, initial_timeout: 0.5}, save: cc}
  - {actor: c, collect: cc, expect: {result: {items: [{new: {name: prod}, source: disk_cache}]}}}
  - actor: d
    op: config.open
    args: {namespace: app, extends: [base], cache: true, initial_timeout: 0.5}
    save: cd
    expect: {error: UNAVAILABLE}
