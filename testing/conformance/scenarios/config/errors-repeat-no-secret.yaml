schema: 1
id: config/errors-repeat-no-secret
about: The client's errors repeat no value or password, and with secrets the store gets only a rejection's step and path.
clauses: [C-11, CF-24]
leaves_leases: true
actors:
  a: {late: true}
steps:
  - {actor: a, op: hello, args: {endpoints: ["root:canary"]}, expect: {error: {code: INVALID_ARGUMENT, text: {$not: {$has: canary}}}}}
  - {actor: a, op: hello, args: {endpoints: $a.endpoints}}
  - {actor: a, op: config.publish, args: {namespace: c, items: {a.toml: "a = canary"}}, expect: {error: {text: {$not: {$has: canary}}}}}
  - {actor: a, op: config.set_schema, args: {namespace: base, value: '{"properties":{"pin":{"writeOnly":true}}}'}}
  - {actor: a, op: config.publish, args: {namespace: c, items: {limits/min: canary}}}
  - {actor: a, op: config.open, args: {namespace: c}, expect: {error: {code: INVALID_CONFIG, text: {$has: namespace}}}}
  - {actor: a, op: config.publish, args: {namespace: c, items: {limits/min: "0"}}}
  - {actor: a, op: config.open, args: {namespace: c, extends: [base]}, save: reader}
  - {ctl: wait_until, args: {prefix: config/c/readers/, count: 1}}
  - {actor: a, op: config.publish, args: {namespace: c, items: {limits/min: canary}}, save: bad}
  - {actor: a, op: config.wait, args: {namespace: c, revision: $bad.revision, min_readers: 1}, expect: {error: {code: REJECTED, text: {$has: "invalid configuration; the details may contain a secret"}}}}
