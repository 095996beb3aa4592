import assert from 'node:assert/strict'
import { execFile, execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { promisify } from 'node:util'
import { type Client, ConfigError, ConflictError } from 'folkmoot'
import { z } from 'zod'
import { BINARY, ETCD, FOLKMOOT, Store } from './support.js'

interface Gateway {
  timeout_ms: number
}

function gateway(value: unknown): Gateway {
  const { timeout_ms } = value as Partial<Gateway>
  if (typeof timeout_ms !== 'number') throw new Error('timeout_ms must be a number')
  return { timeout_ms }
}

let store: Store
let etcd: Store
let client: Client
before(async () => {
  store = await Store.start(FOLKMOOT)
  etcd = await Store.start(ETCD)
  client = store.client()
})
after(async () => {
  await client.close()
  await store.remove()
  await etcd.remove()
})

test('typed configuration follows the store and keeps the last valid value', async () => {
  for (const at of [store, etcd]) {
    const client = at.client()
    const config = client.config('gateway')
    await config.set('timeout_ms', '500')
    const reader = await config.typed(gateway, {
      validate: async (_old, next) => {
        await client.get('validators may use the client')
        if (next.timeout_ms > 1000) throw new Error('too patient')
      },
    })
    assert.deepEqual(reader.current, { timeout_ms: 500 })
    assert.equal(reader.current, reader.current)
    assert.equal(reader.state.source, 'live')
    const events = reader.watch()
    const first = await events.read()
    assert.equal(first?.type === 'changed' && first.value.timeout_ms, 500)
    await config.set('timeout_ms', '600')
    const second = await events.read()
    assert.equal(second?.type === 'changed' && second.value.timeout_ms, 600)
    assert.equal(second?.type === 'changed' && second.old?.timeout_ms, 500)
    assert.deepEqual(second?.type === 'changed' && second.changedPaths, ['timeout_ms'])
    for (const [bad, why] of [
      ['5000', /too patient/],
      ['"long"', /must be a number/],
    ] as const) {
      await config.set('timeout_ms', bad)
      const refused = await events.read()
      assert.equal(refused?.type, 'rejected')
      assert.ok(refused?.type === 'rejected' && refused.error instanceof ConfigError)
      assert.match(refused?.type === 'rejected' ? refused.error.message : '', why)
      assert.equal(reader.current.timeout_ms, 600)
    }
    await config.set('timeout_ms', '700')
    const third = await events.read()
    assert.equal(third?.type === 'changed' && third.value.timeout_ms, 700)
    events.close()
    reader.close()
    await client.close()
  }
})

test('a namespace overrides its base namespaces', async () => {
  await client.config('base').publish({ timeout_ms: '1', other: '2' })
  await client.config('over').publish({ timeout_ms: '10' })
  const reader = await client
    .config('over')
    .typed((value) => value as Record<string, number>, { extends: ['base'] })
  assert.deepEqual(reader.current, { timeout_ms: 10, other: 2 })
  reader.close()
})

test('an object with a parse method is accepted as a parser', async () => {
  await client.config('schema').set('timeout_ms', '5')
  const schema = { parse: (value: unknown) => gateway(value).timeout_ms }
  const reader = await client.config('schema').typed(schema)
  assert.equal(reader.current, 5)
  reader.close()
})

test('integers that a number cannot represent exactly are bigints', async () => {
  const config = client.config('exact')
  const document = String.raw`{
    "most": 18446744073709551615, "least": -9223372036854775808, "first": [9007199254740992, -9007199254740992],
    "safe": [9007199254740991, -9007199254740991, -1, 0], "floats": [1e20, -1.5e-7, 0.1234567890123456],
    "texts": ["9007199254740993", "9007199254740993i", "", "s", "\"a\": 9007199254740993, \\", ": 1", "é\n"],
    "9007199254740993": "a key", "a \" key:": "i", "__proto__": { "id": 9007199254740993 }
  }`
  await config.set('all.json', document)
  const reader = await config.typed((value) => (value as { all: unknown }).all)
  assert.deepEqual(reader.current, {
    most: 18446744073709551615n,
    least: -9223372036854775808n,
    first: [9007199254740992n, -9007199254740992n],
    safe: [9007199254740991, -9007199254740991, -1, 0],
    floats: [1e20, -1.5e-7, 0.1234567890123456],
    texts: ['9007199254740993', '9007199254740993i', '', 's', '"a": 9007199254740993, \\', ': 1', 'é\n'],
    '9007199254740993': 'a key',
    'a " key:': 'i',
    ['__proto__']: { id: 9007199254740993n },
  })
  reader.close()
})

test('a parser that requires a number rejects a bigint', async () => {
  const config = client.config('inexact')
  await config.set('timeout_ms', '500')
  const reader = await config.typed(gateway)
  const events = reader.watch()
  assert.equal((await events.read())?.type, 'changed')
  await config.set('timeout_ms', '9007199254740993')
  const refused = await events.read()
  assert.equal(refused?.type === 'rejected' && refused.error.code, 'INVALID_CONFIG')
  assert.deepEqual(reader.current, { timeout_ms: 500 })
  events.close()
  reader.close()
})

test('a publication is rejected if another client has changed the item', async () => {
  const config = client.config('race')
  const first = await config.set('a', '1')
  await config.set('a', '2')
  await assert.rejects(config.set('a', '3', { basedOn: first }), ConflictError)
  const { items, revision } = await config.items()
  assert.deepEqual(
    items.map(({ path, value }) => [path, `${value}`]),
    [['a', '2']],
  )
  await config.publish({ a: null, b: 'x' }, { basedOn: revision })
  assert.equal(await config.get('a'), undefined)
  assert.equal(`${await config.get('b')}`, 'x')
})

test('without the store, the configuration comes from the disk cache', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'folkmoot-cache-'))
  const other = await Store.start()
  const client = other.client()
  await client.config('cached').set('timeout_ms', '42')
  const warm = await client.config('cached').typed(gateway, { cacheDir: dir })
  warm.close()
  await other.down()
  const cold = other.client()
  const reader = await cold.config('cached').typed(gateway, { cacheDir: dir, initialTimeoutMs: 300 })
  assert.equal(reader.state.source, 'disk-cache')
  assert.equal(reader.current.timeout_ms, 42)
  const events = reader.watch()
  assert.equal((await events.read())?.type, 'changed')
  await other.up()
  await client.config('cached').set('timeout_ms', '43')
  for await (const event of events) {
    if (event.type === 'changed' && event.source === 'live' && event.value.timeout_ms === 43) break
  }
  assert.equal(reader.state.source, 'live')
  reader.close()
  await client.close()
  await cold.close()
  await other.remove()
  rmSync(dir, { recursive: true, force: true })
})

test('an invalid initial configuration is rejected with the reason', async () => {
  await client.config('bad').set('timeout_ms', '"x"')
  await assert.rejects(client.config('bad').typed(gateway), (thrown) => {
    assert.ok(thrown instanceof ConfigError, String(thrown))
    assert.match(thrown.message, /timeout_ms must be a number/)
    return true
  })
  await assert.rejects(
    client.config('big').set('a', 'x'.repeat(2 << 20)),
    (thrown: Error & { code?: string }) => {
      assert.ok(thrown.code && thrown.code !== 'INTERNAL', String(thrown))
      return true
    },
  )
})

test('a validator rejects by returning false, and its error arrives unchanged', async () => {
  const config = client.config('secret')
  await config.set('password', '123456')
  // A schema that reports its faults as zod does.
  const parse = (value: unknown) => {
    const { password } = value as { password: unknown }
    if (typeof password === 'string') return { password }
    throw Object.assign(new Error(), { issues: [{ path: ['password'], message: 'expected string' }] })
  }
  const reader = await config.typed({ parse })
  assert.deepEqual(reader.current, { password: '123456' })
  reader.close()
  await assert.rejects(config.typed(parse, { validate: async () => false }), /returned false/)
  const validate = (_old: unknown, next: unknown) => assert.fail(JSON.stringify(next))
  await assert.rejects(config.typed(parse, { validate }), /"password":"123456"/)
})

test('CF-11: a number field rejects an ambiguous octal number', async () => {
  const config = client.config('octal')
  await config.publish({ bad: '0400', good: '0o400' })

  for (const number of [z.number(), z.coerce.number(), z.coerce.bigint()]) {
    await assert.rejects(config.typed(z.object({ bad: number })), /0o400 or 400 path="bad"/)
  }
  await using reader = await config.typed(z.object({ bad: z.string(), good: z.number() }))
  assert.deepEqual(reader.current, { bad: '0400', good: 256 })
})

test('CF-11: one reading does not hide the error of the other', async () => {
  const config = client.config('readings')
  await config.set('size', '5000')

  await assert.rejects(config.typed(z.object({ size: z.number().max(1000) })), /configuration: Too big/)
  await assert.rejects(config.typed(z.object({ size: z.string().min(8) })), /as a string: Too small/)
})

test('objects and tokens are published as JSON, or rejected', async () => {
  const config = client.config('objects')
  await using guard = await client.lock('objects')
  await config.publish({ 'a.json': { pin: '007', tokens: [guard.token, guard.fencingToken] }, on: true })
  const reader = await config.typed((value) => value)
  assert.deepEqual(reader.current, { a: { pin: '007', tokens: [guard.token, guard.token] }, on: true })
  reader.close()
  assert.deepEqual(
    Array.from(await client.get('config/objects/items/on'), (kv) => `${kv.value}`),
    ['true'],
  )
  for (const [path, value] of Object.entries({
    b: {},
    c: Number.NaN,
    'd.json': [new Map()],
    'e.json': [new Date('x')],
    'f.json': [undefined],
    g: 2 ** 60,
    h: 1e-6,
  })) {
    await assert.rejects(config.publish({ [path]: value }), TypeError)
  }
})

test('a zod model is a schema, and the store records each version', async () => {
  const config = client.config('zod')
  await config.setSchema(
    z.object({ rps: z.int().default(1), owner: z.email(), pin: z.string().meta({ secret: true }) }),
  )
  await assert.rejects(config.publish({ owner: 'ann', pin: '1' }), /path="owner"/)
  await config.publish({ owner: 'ann@example.com', pin: '1234' })
  assert.deepEqual((await config.diff())[1], { path: 'pin', after: '***' })
  assert.equal((await client.history('config/zod/items/owner'))[0]?.address, '127.0.0.1')
})

test('a change callback confirms a release, and its error rejects one', async () => {
  const config = client.config('callback')
  await config.set('timeout_ms', 1)
  await assert.rejects(config.typed(gateway, { onChange: (value) => value }), /two arguments/)

  const calls: string[] = []
  let onRestored = () => {}
  const restored = new Promise<void>((resolve) => {
    onRestored = resolve
  })
  await config.typed(gateway, {
    onChange: async (old, value) => {
      await client.get('callbacks may use the client')
      calls.push(`${old?.timeout_ms} to ${value.timeout_ms}`)
      if (value.timeout_ms === 3) throw new Error('unusable')
      if (old?.timeout_ms === 3) onRestored()
    },
  })
  assert.deepEqual(calls.splice(0), ['undefined to 1'])

  const revision = await config.set('timeout_ms', 2)
  // The callback must outlive the reader, to which this test has no reference.
  globalThis.gc?.()
  await config.waitForReaders(revision)
  assert.deepEqual(calls.splice(0), ['1 to 2'])

  await assert.rejects(config.waitForReaders(await config.set('timeout_ms', 3)), /unusable/)
  await restored
  assert.deepEqual(calls, ['2 to 3', '3 to 2'])
})

test('a publisher encrypts a secret, and only a reader with the key decrypts it', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'folkmoot-key-'))
  const ageKeyFile = join(dir, 'key')
  const command = [`--endpoints=${store.endpoint}`, '--command-timeout=60s', 'config']
  const run = (...words: string[]) => String(execFileSync(BINARY, [...command, ...words])).trim()
  const settings = z.object({ db: z.object({ password: z.string().max(20).meta({ secret: true }) }) })
  const config = client.config('encrypted')
  await config.setSchema(settings)
  run('recipients', 'set', 'encrypted', run('keygen', ageKeyFile))

  await config.publish({ 'db.json': { password: 'hunter-2' } })
  await assert.rejects(config.typed(settings), /FOLKMOOT_AGE_KEY_FILE/)
  const reader = await config.typed(settings, { ageKeyFile })
  assert.equal(reader.current.db.password, 'hunter-2')
  reader.close()
  rmSync(dir, { recursive: true })
})

test('a wait names a changed value that no schema takes', async () => {
  const config = client.config('unused')
  await config.set('db.size', 1)
  const reader = await config.typed(z.object({ db: z.object({ size: z.number() }) }))
  const set = (path: string) =>
    promisify(execFile)(BINARY, [
      '--endpoints',
      store.endpoint,
      'config',
      'set',
      'unused',
      path,
      '2',
      '--force',
      '--wait',
    ])

  assert.match((await set('db.sise')).stderr, /no reader uses .*db\.sise/)
  assert.doesNotMatch((await set('db.size')).stderr, /no reader uses/)
  reader.close()
})

/** Runs `config set`, and resolves with its exit code and its messages. */
const setValue = (...words: string[]) =>
  promisify(execFile)(BINARY, [
    `--endpoints=${store.endpoint}`,
    '--command-timeout=60s',
    'config',
    'set',
    ...words,
  ]).then(
    ({ stderr }) => ({ code: 0, stderr }),
    (error: { code: number; stderr: string }) => error,
  )

test('CF-29: the command line refuses nothing that a zod model accepts', async () => {
  const fields = {
    integer: z.int().max(10),
    coerced: z.coerce.number().max(10).default(1).describe('Converted'),
    flag: z.stringbool(),
    truthy: z.coerce.boolean(),
    caught: z.number().catch(1),
    split: z.preprocess((text) => String(text).split(','), z.array(z.string())),
    trimmed: z.string().trim().max(1),
    caseless: z.string().regex(/^YES$/i),
    url: z.url(),
    moment: z.coerce.date(),
    local: z.iso.datetime({ local: true }),
    level: z.enum(['yes', 'no']),
    open: z.looseObject({ b: z.number().optional() }),
    either: z.xor([z.number().catch(1), z.never()]),
  }
  const reader = await client.config('zod').typed(z.object(fields).partial())

  for (const value of [
    7,
    0.5,
    true,
    null,
    '',
    '7',
    ' 7 ',
    '0x7',
    'yes',
    'https://bücher.example/a b',
    '2027-01-10T08:00',
    { a: 1 },
  ]) {
    const accepted = Object.entries(fields).filter(([, field]) => field.safeParse(value).success)
    const text = JSON.stringify(Object.fromEntries(accepted.map(([name]) => [name, value])))
    const { code, stderr } = await setValue('zod', '_.json', text, '--dry-run')
    assert.equal(code, 0, `${text} ${stderr}`)
  }
  for (const name of ['integer', 'coerced', 'url', 'level']) {
    assert.match(
      (await setValue('zod', name, 'not right')).stderr,
      new RegExp(`would reject this: ${name} is not`),
    )
  }
  reader.close()
})

test('CF-29: any Standard Schema is a model', async () => {
  // Like one of ArkType, it is a function that doesn't throw.
  const { validate, jsonSchema } = z.object({ rps: z.int().default(1) })['~standard']
  const model = Object.assign(() => 'errors', { '~standard': { vendor: 'other', validate, jsonSchema } })
  const reader = await client.config('standard').typed(model)
  assert.deepEqual(reader.current, { rps: 1 })

  assert.match((await setValue('standard', 'rps', 'many')).stderr, /would reject this: rps /)
  assert.match(
    (await setValue('standard', 'rps', 'many', '--force', '--wait')).stderr,
    /rejected the release.*rps/,
  )
  reader.close()
})
