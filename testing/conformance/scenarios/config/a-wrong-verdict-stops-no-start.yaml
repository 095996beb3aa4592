schema: 1
id: config/a-wrong-verdict-stops-no-start
about: A new reader that rejects the stable release starts with the one that was stable before.
clauses: [CF-4]
leaves_leases: true
actors:
  a: {}
  b: {}
steps:
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: good}}, save: good}
  - {actor: a, op: config.open, args: {namespace: app}, save: ca}
  - {actor: a, op: config.wait, args: {namespace: app, revision: $good.revision, min_readers: 1}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: bad, limits/min: "9"}}, save: bad}
  - {actor: a, op: config.wait, args: {namespace: app, revision: $bad.revision, min_readers: 1}}
  - {actor: b, op: config.open, args: {namespace: app, validate: true}, save: cb}
  - {actor: b, collect: cb, expect: {result: {items: [{event: changed, new: {name: good}, source: fallback}]}}}
  - {actor: b, collect: cb, until: {event: rejected, code: REJECTED}}
  - {actor: a, op: config.publish, args: {namespace: app, items: {name: mended, limits/max: "9"}}}
  - {actor: b, collect: cb, until: {new: {name: mended}, source: live}}
