schema: 1
id: config/errors-repeat-no-secret
about: Errors repeat neither a value that is rejected nor a password in the wrong place.
clauses: [C-11]
leaves_leases: true
actors:
  a: {late: true}
steps:
  - {actor: a, op: hello, args: {endpoints: ["root:canary"]}, expect: {error: {code: INVALID_ARGUMENT, text: {$not: {$has: canary}}}}}
  - {actor: a, op: hello, args: {endpoints: $a.endpoints}}
  - {actor: a, op: config.publish, args: {namespace: c, items: {a.toml: "a = canary"}}, expect: {error: {text: {$not: {$has: canary}}}}}
  - {actor: a, op: config.publish, args: {namespace: c, items: {limits/min: canary}}}
  - {actor: a, op: config.open, args: {namespace: c}, expect: {error: {code: INVALID_CONFIG, text: {$not: {$has: canary}}}}}
  - {actor: a, op: config.open, args: {namespace: c}, expect: {error: {text: {$has: namespace}}}}
