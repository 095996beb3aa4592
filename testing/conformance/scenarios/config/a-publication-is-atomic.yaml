schema: 1
id: config/a-publication-is-atomic
about: A reader receives all items of a publication or none, even under connection faults.
clauses: [CF-2, W-3]
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "1", limits/max: "2", name: "low"}}}
  - {actor: b, op: config.open, args: {namespace: app, validate: true}, save: c}
  - parallel:
      - - {ctl: chaos, args: {seed: 4, times: 6, faults: [drop_streams, delay]}, within: 60}
      - - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "10", limits/max: "20", name: high}}, eventually: {revision: {$any: true}}}
        - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "1", limits/max: "2", name: low}}, eventually: {revision: {$any: true}}}
        - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "10", limits/max: "20", name: high}}, eventually: {revision: {$any: true}}}
        - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "1", limits/max: "2", name: low}}, eventually: {revision: {$any: true}}}
        - {actor: a, op: config.publish, args: {namespace: app, items: {limits/min: "10", limits/max: "20", name: last}}, eventually: {revision: {$any: true}}}
  - actor: b
    collect: c
    until: {new: {name: last}}
    expect: {result: {last: {new: {limits: {min: 10, max: 20}}}, items: {$not: {$has: {event: rejected}}}}}
