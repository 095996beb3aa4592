schema: 1
id: environment/an-invalid-name-is-refused
about: A client with an invalid environment fails with the rule for names.
clauses: [C-22]
actors:
  a: {late: true}
steps:
  - actor: a
    op: hello
    args: {endpoints: $a.endpoints, environment: Prod}
    expect: {error: {code: INVALID_ARGUMENT, text: {$has: lowercase letters}}}
  - {actor: a, op: hello, args: {endpoints: $a.endpoints, environment: prod/eu}, expect: {error: INVALID_ARGUMENT}}
  - {actor: a, op: hello, args: {endpoints: $a.endpoints, environment: pr-12.eu_1}}
  - {actor: a, op: kv.put, args: {key: k, value: v}}
  - {ctl: keys, args: {prefix: .folkmoot/environments/pr-12.eu_1/}, expect: {result: {count: 1}}}
