# The format of scenarios, which README.md explains.
#
# The arguments of each operation, with their types from `$defs`. A `!` marks a required one. The driver derives the
# schema's rules for `op` and `ctl` from this table.
arguments:
  op:
    hello: {endpoints: any, folder: any, tls: any, ttl: seconds, user: text, password: text, password_command: text, environment: text, lazy: flag}
    kv.put: {key: text!, value: text!, lease: text, prev: flag}
    kv.get: {key: text, prefix: text, limit: integer, revision: saved_integer, serializable: flag}
    kv.delete: {key: text, prefix: text}
    kv.txn: {if: compares, then: operations, else: operations}
    kv.fill: {prefix: text!, count: integer!, under_faults: flag}
    lease.grant: {ttl: seconds!}
    lease.revoke: {lease: text!}
    watch.open: {key: text, prefix: text, from: saved_integer, prev: flag}
    stream.close: {handle: name!}
    session.check: {}
    session.lost: {}
    session.close: {}
    session.lease: {}
    session.states: {}
    mutex.lock: {name: text!, owner: text, lock_delay: seconds}
    mutex.try_lock: {name: text!, owner: text}
    mutex.run: {name: text!, key: text!}
    mutex.unlock: {handle: name!}
    mutex.contenders: {name: text!}
    guard.put: {handle: name!, key: text!, value: text!}
    guard.check: {handle: name!}
    guard.lost: {handle: name!}
    guard.drop: {handle: name!}
    election.campaign: {name: text!, value: text!}
    election.run: {name: text!, value: text!, key: text!}
    election.proclaim: {handle: name!, value: text!}
    election.resign: {handle: name!}
    election.leader: {name: text!}
    election.observe: {name: text!}
    registry.register:
      namespace: text!
      service: text!
      id: text
      addr: text!
      zone: text
      weight: integer
      ttl: seconds
      on_conflict: on_conflict
      tags: texts
    registry.resolve: {namespace: text!, service: text!, filter: filter}
    registry.subscribe: {namespace: text!, service: text!, filter: filter, cache: flag, cache_max_age: seconds}
    registry.services: {namespace: text!, filter: filter}
    registry.subscribe_all: {namespace: text!, filter: filter}
    registry.balancer: {namespace: text!, service: text!, zone: text, policy: policy, filter: filter, cache: flag, cache_max_age: seconds}
    registration.health: {handle: name!, health: health!}
    registration.drain: {handle: name!, grace: seconds}
    registration.deregister: {handle: name!}
    balancer.instances: {handle: name!}
    balancer.pick: {handle: name!, times: integer, key: text, failing: text}
    config.get: {namespace: text!, path: text!, kind: text, profile: text}
    config.publish: {namespace: text!, items: items!, based_on: saved_integer, message: text, attrs: attrs, kind: text, profile: text}
    config.history: {namespace: text!}
    config.diff: {namespace: text!}
    config.rollback: {namespace: text!, to: integer}
    config.promote: {namespace: text!}
    config.abort: {namespace: text!}
    config.set_schema: {namespace: text!, value: text!}
    config.readers: {namespace: text!}
    config.wait: {namespace: text!, revision: saved_integer!, min_readers: integer!, timeout: seconds}
    client.configs: {}
    client.locks: {}
    config.open: {namespace: text!, extends: texts, profiles: texts, validate: flag, cache: flag, initial_timeout: seconds, attrs: attrs}
    config.current: {handle: name!}
    client.lock: {name: text!, timeout: seconds, mode: lock_mode, limit: integer}
    client.with_lock: {name: text!, key: text!, nested: flag}
    client.lead: {name: text!, value: text!, key: text!, down_while: text}
    client.keep_leading: {name: text!, key: text!}
    client.every:
      name: text!
      schedule: text!
      time_zone: text
      missed: missed
      repeat: flag
      retries: integer
      retry_delay: seconds
      time_limit: seconds
      ttl: seconds
      key: text!
      value: text
      hold: flag
      fail: flag
    client.last_run: {name: text!}
    client.shards: {name: text!, count: integer!, ttl: seconds, key: text!, value: text}
    client.increment: {key: text!, by: integer!}
    client.stm: {prefix: text!, count: integer!, fail: flag}
    view.open: {prefix: text!}
    view.get: {handle: name!, key: text!}
    view.snapshot: {handle: name!}
    view.wait_for: {handle: name!, revision: saved_integer!}
    view.close: {handle: name!}
    barrier.hold: {name: text!}
    barrier.release: {name: text!}
    barrier.wait: {name: text!, timeout: seconds}
    barrier.double: {name: text!, count: integer!, timeout: seconds, key: text!}
    queue.enqueue: {name: text!, value: text!}
    queue.receive: {name: text!, ttl: seconds, timeout: seconds, retry_delay: seconds, max_attempts: integer}
    queue.consume:
      {name: text!, key: text!, retry_delay: seconds, max_attempts: integer, time_limit: seconds, grace: seconds}
    queue.ack: {handle: name!}
    queue.release: {handle: name!}
    random.cancel: {op: text!, args: any, release: text}
  ctl:
    drop_streams: {client: name}
    partition: {client: name!, ways: ways, member: member}
    mute: {client: name!, after: text!}
    muted: {client: name!}
    refuse: {client: name!, member: member}
    delay: {client: name!, ms: integer!}
    heal: {client: name}
    connected: {client: name!, at_least: integer!, within: seconds}
    pause: {member: member}
    resume: {member: member}
    stop: {member: member!, leave: flag}
    start: {member: saved_integer!}
    restart: {member: member!}
    leader: {}
    move_leader: {}
    replace: {}
    back_up: {}
    restore: {}
    compact: {}
    expire: {prefix: text!}
    keys: {prefix: text!}
    put: {key: text!, value: any_text!}
    delete: {key: text, prefix: text}
    wait_until: {prefix: text!, count: integer, value: text, within: seconds}
    leases: {count: integer!, within: seconds}
    hourglass: {seconds: positive!}
    enable_auth: {password: text!}
    end_logins: {}
    chaos: {seed: integer!, times: integer!, faults: faults!}

# The rest is JSON Schema.
$schema: 'https://json-schema.org/draft/2020-12/schema'
type: object
additionalProperties: false
required: [schema, id, about, clauses, actors, steps]
properties:
  schema: {const: 1}
  id: {type: string, pattern: '^[a-z]+/[a-z0-9-]+$'}
  about: {type: string, minLength: 10}
  clauses:
    type: array
    items: {type: string, pattern: '^(C|W|S|M|E|R|LB|CF|J|G|SE|RW|V|T|B|Q)-[0-9]+b?$|^matrix$|^interop$'}
    minItems: 1
  members: {enum: [1, 3, 5]}
  tls: {type: boolean}
  fast_elections: {type: boolean}
  needs_folkmoot: {type: boolean}
  leaves_leases: {type: boolean}
  unsolved: {type: string, minLength: 10}
  fails_at: {type: string, pattern: '^(start|end|[0-9]+(\.[0-9]+)*)$'}
  actors:
    type: object
    minProperties: 1
    propertyNames: {$ref: '#/$defs/name'}
    additionalProperties:
      type: object
      additionalProperties: false
      properties:
        ttl: {$ref: '#/$defs/seconds'}
        user: {type: string}
        password: {type: string}
        environment: {type: string}
        late: {type: boolean}
        foreign: {type: boolean}
  steps: {type: array, minItems: 1, items: {$ref: '#/$defs/step'}}
$defs:
  text: {type: string}
  name: {type: string, pattern: '^[a-z][a-z0-9_]*$'}
  flag: {type: boolean}
  integer: {type: integer}
  seconds: {type: number, minimum: 0}
  any: {}
  texts: {type: array, items: {type: string}}
  attrs: {type: object, additionalProperties: {type: string}}
  saved_integer: {anyOf: [{type: integer}, {type: string, pattern: '^\$[a-z]'}]}
  filter:
    type: object
    additionalProperties: false
    properties:
      version: {$ref: '#/$defs/text'}
      zone: {$ref: '#/$defs/text'}
      tags: {$ref: '#/$defs/texts'}
      attrs: {$ref: '#/$defs/attrs'}
  compares: {type: array, items: {$ref: '#/$defs/compare'}}
  operations: {type: array, items: {$ref: '#/$defs/operation'}}
  on_conflict: {enum: [fail, takeover, suffix]}
  lock_mode: {enum: [try, read, write, semaphore]}
  missed: {enum: [latest, all, skip]}
  policy: {enum: [round_robin, weighted_random, p2c, ring_hash]}
  health: {enum: [STARTING, UP, DEGRADED, DRAINING, DOWN, MAINTENANCE]}
  items:
    anyOf:
      - {type: object, additionalProperties: {anyOf: [{type: [string, 'null']}, {$ref: '#/$defs/long_text'}]}}
      - {$ref: '#/$defs/many_fields'}
  ways: {enum: [both, to_store, from_store]}
  member: {anyOf: [{enum: [leader, follower]}, {type: integer, minimum: 0}]}
  any_text: {anyOf: [{type: string}, {$ref: '#/$defs/long_text'}]}
  positive: {type: integer, minimum: 1}
  faults: {type: array, items: {enum: [drop_streams, delay, partition, move_leader, restart]}, minItems: 1}
  expect:
    oneOf:
      - {type: object, additionalProperties: false, properties: {result: true}, required: [result]}
      - type: object
        additionalProperties: false
        properties: {error: {anyOf: [{type: string, pattern: '^[A-Z_]+$'}, {type: object}]}}
        required: [error]
  compare:
    type: object
    additionalProperties: false
    properties:
      key: {type: string}
      prefix: {type: string}
      target: {enum: [value, create_revision, mod_revision, version]}
      is: {enum: ['=', '!=', '>', '<']}
      to: {}
    required: [target, is, to]
  operation:
    oneOf:
      - type: object
        additionalProperties: false
        properties:
          put:
            type: object
            additionalProperties: false
            properties: {key: {type: string}, value: {type: string}}
            required: [key, value]
        required: [put]
      - type: object
        additionalProperties: false
        properties:
          get: {type: object, additionalProperties: false, properties: {key: {type: string}, prefix: {type: string}}}
        required: [get]
      - type: object
        additionalProperties: false
        properties:
          delete: {type: object, additionalProperties: false, properties: {key: {type: string}, prefix: {type: string}}}
        required: [delete]
  op:
    type: object
    additionalProperties: false
    properties:
      actor: {$ref: '#/$defs/name'}
      args: {type: object}
      async: {type: boolean}
      eventually: true
      save: {$ref: '#/$defs/name'}
      within: {$ref: '#/$defs/seconds'}
      expect: {$ref: '#/$defs/expect'}
    required: [actor, op]
  ctl:
    type: object
    additionalProperties: false
    properties:
      args: {type: object}
      async: {type: boolean}
      save: {$ref: '#/$defs/name'}
      within: {$ref: '#/$defs/seconds'}
      expect: {$ref: '#/$defs/expect'}
    required: [ctl]
  collect:
    type: object
    additionalProperties: false
    properties:
      actor: {$ref: '#/$defs/name'}
      collect: {$ref: '#/$defs/name'}
      until: true
      count: {type: integer, minimum: 1}
      save: {$ref: '#/$defs/name'}
      within: {$ref: '#/$defs/seconds'}
      expect: {$ref: '#/$defs/expect'}
    required: [actor, collect]
  await:
    type: object
    additionalProperties: false
    properties:
      await: {$ref: '#/$defs/name'}
      save: {$ref: '#/$defs/name'}
      within: {$ref: '#/$defs/seconds'}
      expect: {$ref: '#/$defs/expect'}
    required: [await]
  pending:
    type: object
    additionalProperties: false
    properties: {pending: {$ref: '#/$defs/name'}, for: {$ref: '#/$defs/seconds'}}
    required: [pending]
  cancel: {type: object, additionalProperties: false, properties: {cancel: {$ref: '#/$defs/name'}}, required: [cancel]}
  check:
    type: object
    additionalProperties: false
    properties: {check: {type: string}, expect: true}
    required: [check, expect]
  process:
    type: object
    additionalProperties: false
    properties: {actor: {$ref: '#/$defs/name'}, process: {enum: [pause, resume, kill]}}
    required: [actor, process]
  parallel:
    type: object
    additionalProperties: false
    properties: {parallel: {type: array, minItems: 2, items: {type: array, items: {$ref: '#/$defs/step'}}}}
    required: [parallel]
  step:
    type: object
    allOf:
      - {if: {required: [op]}, then: {$ref: '#/$defs/op'}}
      - {if: {required: [collect]}, then: {$ref: '#/$defs/collect'}}
      - {if: {required: [ctl]}, then: {$ref: '#/$defs/ctl'}}
      - {if: {required: [await]}, then: {$ref: '#/$defs/await'}}
      - {if: {required: [pending]}, then: {$ref: '#/$defs/pending'}}
      - {if: {required: [cancel]}, then: {$ref: '#/$defs/cancel'}}
      - {if: {required: [check]}, then: {$ref: '#/$defs/check'}}
      - {if: {required: [process]}, then: {$ref: '#/$defs/process'}}
      - {if: {required: [parallel]}, then: {$ref: '#/$defs/parallel'}}
    oneOf:
      - {required: [op]}
      - {required: [collect]}
      - {required: [ctl]}
      - {required: [await]}
      - {required: [pending]}
      - {required: [cancel]}
      - {required: [check]}
      - {required: [process]}
      - {required: [parallel]}
  long_text:
    type: object
    additionalProperties: false
    properties: {$text: {type: integer, minimum: 1}}
    required: [$text]
  many_fields:
    type: object
    additionalProperties: false
    properties: {$fields: {type: integer, minimum: 1}}
    required: [$fields]
