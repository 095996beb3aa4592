schema: 1
id: watch/leaves-a-paused-member
about: Idle watches receive each change while the members are paused in turn.
clauses: [C-2, W-7, matrix]
members: 3
fast_elections: true
actors:
  w: {}
  writer: {}
steps:
  - {actor: w, op: watch.open, args: {prefix: k/}, save: s}
  - {ctl: pause, args: {member: 0}}
  - {actor: writer, op: kv.put, args: {key: k/0, value: "0"}, eventually: {revision: {$any: true}}, within: 60}
  - {actor: w, collect: s, until: {events: [{value: "0"}]}, within: 60, expect: {result: {ordered: true}}}
  - {ctl: resume, args: {member: 0}}
  - {ctl: pause, args: {member: 1}}
  - {actor: writer, op: kv.put, args: {key: k/1, value: "1"}, eventually: {revision: {$any: true}}, within: 60}
  - {actor: w, collect: s, until: {events: [{value: "1"}]}, within: 60, expect: {result: {ordered: true}}}
  - {ctl: resume, args: {member: 1}}
  - {ctl: pause, args: {member: 2}}
  - {actor: writer, op: kv.put, args: {key: k/2, value: "2"}, eventually: {revision: {$any: true}}, within: 60}
  - {actor: w, collect: s, until: {events: [{value: "2"}]}, within: 60, expect: {result: {ordered: true}}}
  - {ctl: resume, args: {member: 2}}
