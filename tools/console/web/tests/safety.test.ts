/** The console never permits more than the store, and reveals nothing unrequested. */

import { execSync } from 'node:child_process'
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { expect, FOLKMOOT, type Stage, test } from './stage'

const TABLE = [...readFileSync('../src/api/mod.rs', 'utf8').matchAll(/(Read|Change) \w+ (\w+)::(\w+);/g)]
const CALLS = ['backup', ...TABLE.map(([, , module, name]) => `${module}/${name}`)]
const CHANGES = CALLS.filter((_, index) => TABLE[index - 1]?.[1] !== 'Read')

/** Makes a call that would succeed after `prepare` if the caller had permission. */
async function attempt(stage: Stage, name: string) {
  const { state = '', revision = 1 } = await stage.call('config/get', { namespace: 'shop', reveal: false })
  const draft = { items: { rps: '2' }, based_on: revision, message: '', labels: {} }
  const exact = {
    'config/preview': draft,
    'config/publish': draft,
    'config/diff': { after: 1, reveal: true },
    'config/review': { action: { rollback: 1 }, reveal: true },
    'config/conclude': { seen: state, message: '', action: { rollback: 0 } },
    'config/states': { filter: '' },
    'access/create_token': { name: 'ci', role: 'root', days: 1 },
    'services/on_host': { host: 'n1' },
    'services/maintenance': { host: 'n1', enable: true, reason: '' },
    'queues/message': { name: 'team/mail', id: '1', reveal: true },
    'events/list': { seconds: 60 },
    'jobs/list': { filter: '' },
    'jobs/get': { name: 'team/report' },
    'jobs/change': { name: 'team/report', action: 'pause' },
    'problems/change': {
      action: 'dismiss',
      kind: 'job-failed',
      subject: { kind: 'job', name: 'team/report' },
      revision,
    },
    'queues/list': { filter: '' },
    'queues/get': { name: 'team/mail' },
    'queues/change': { name: 'team/mail', action: 'delete', ids: ['1'] },
  }[name]
  if (exact) return stage.call(name, { namespace: 'shop', ...exact })

  const action = { 'access/change': 'add_role', 'cluster/change': 'add' }[name]
  const config = { namespace: 'shop', seen: state, based_on: 99, after: 1, reveal: true }
  const others = {
    prefix: '',
    until: 0,
    user: 'kim',
    role: 'r',
    peer_url: 'http://h:1',
    with_clients: true,
    service: 'api',
    id: 'a',
    undo: false,
    weight: 1,
    hours: 1,
    configs: ['shop'],
  }
  return stage.call(name, { action, key: 'team/motd', change: 'delete', token: 2, ...config, ...others })
}

async function prepare(stage: Stage) {
  await stage.run('put team/motd hello')
  await stage.run('put team/report/last null')
  await stage.run('put team/mail/dead/1 hello')
  await stage.run('put other/plan hello')
  await stage.run('config set shop rps 1')
  await stage.run('put services/shop/api/a', '{"Addr":"10.0.0.1:1","Metadata":{}}')
}

test('a user who may only read sees only its keys, and cannot write', async ({ stage, page, ui }) => {
  await stage.members()
  await prepare(stage)
  await stage.put('services/shop.nodes/n1/agent', '{}')
  await stage.users(...['team/', 'config/shop/', 'services/'].map((prefix) => `read ${prefix} --prefix`))
  await stage.open('keys?key=team/motd')
  await ui.logIn('kim')
  await expect(ui.editor).toHaveText('hello')
  await expect(ui.main.getByRole('button')).toHaveText([
    /Search/,
    'config/',
    'services/',
    'team/',
    'mail/',
    'report/',
    'Text',
    'Hex',
  ])
  for (const name of CHANGES) expect.soft(await attempt(stage, name), name).toMatchObject({ code: 'PERMISSION_DENIED' })
  expect((await stage.call('keys/search', { prefix: '', text: 'hello' })).code).toBe('PERMISSION_DENIED')
  await stage.open('keys?key=other/plan')
  await expect(ui.main).toContainText('You lack the permission')
  await stage.open('configuration?namespace=shop')
  await expect(ui.editor).toHaveAttribute('aria-readonly', 'true')
  expect(await page.evaluate(() => [document.cookie, localStorage.length, sessionStorage.length])).toEqual(['', 0, 0])
  expect(await page.context().cookies()).toMatchObject([{ httpOnly: true, sameSite: 'Strict', path: '/console/api' }])
  const cookies = await page.context().cookies()
  await page.route('**/api/logout', (route) => route.abort(), { times: 1 })
  await ui.button('Log out').click()
  await expect(ui.main).toContainText('The logout is incomplete')
  await ui.button('Log out').click()
  await expect(ui.dialog).toContainText('Use your name')
  for (const name of CALLS)
    expect.soft((await attempt(stage, name)).message, name).toMatch(/authentication required|user name is empty/)
  await page.context().addCookies(cookies)
  expect(await attempt(stage, 'access/session')).toMatchObject({ code: 'AUTH_FAILED' })
})

test('a login that ends during an edit loses nothing, and the change has the browser as its author', async ({
  stage,
  ui,
}) => {
  await stage.members()
  await stage.users('readwrite team/ --prefix')
  await stage.open('keys?key=team/motd')
  await ui.logIn('kim')
  await ui.button('Create').click()
  await ui.type('mine')
  execSync(`${FOLKMOOT} user passwd kim --interactive=false`, { env: stage.env, input: 'kim\n' })
  await expect(ui.dialog).toContainText('Your login has expired')
  await ui.logIn('kim')
  await ui.button('Review').click()
  await ui.confirm()
  expect(await stage.run('history team/motd')).toMatch(/kim.*127\.0\.0\.1.*mine/)
})

test('a read-only console refuses each change, in a member and on its own', async ({ stage, page, ui }) => {
  await stage.members(1, ['--console', 'read-only'])
  await prepare(stage)
  await stage.run('user add kim --no-password')
  const state = () => Promise.all(['get --from-key a', 'role list', 'member list'].map((line) => stage.run(line)))
  const before = await state()
  for (const isEmbedded of [true, false]) {
    if (!isEmbedded) await stage.standalone('--read-only')
    await stage.open('keys?key=team/motd')
    await expect(ui.editor).toHaveText('hello')
    await expect(page.getByRole('button', { name: /Edit|Delete|New key/ })).toHaveCount(0)
    for (const name of CALLS)
      expect((await attempt(stage, name))?.message, name).toBe(
        CHANGES.includes(name) ? 'this console is read-only' : undefined,
      )
  }
  expect(await state()).toEqual(before)
})

for (const flag of ['--console=off', '--enable-grpc-gateway=false']) {
  test(`${flag} turns the console off`, async ({ stage, page }) => {
    await stage.members(1, [flag])
    expect((await page.request.get(`${stage.origin}/console/`)).status()).toBe(404)
    expect(await stage.call('access/session')).toEqual({ code: 404 })
  })
}

test('a page of another origin cannot call the console, even if --cors allows it', async ({ stage, page }) => {
  await stage.members(1, ['--cors', '*', '--listen-metrics-urls', stage.url(2)])
  await stage.put('motd', 'hello')
  expect((await page.goto(`${stage.url(2)}/console/`))!.status()).toBe(404)
  const write = { key: 'motd', based_on: 2, change: 'delete' }
  for (const isEmbedded of [true, false]) {
    if (!isEmbedded) await stage.standalone()
    const request = { url: `${stage.origin}/console/api/keys/write`, body: JSON.stringify(write) }
    await page.evaluate(
      ({ url, body }) => fetch(url, { method: 'POST', mode: 'no-cors', body }).catch(() => {}),
      request,
    )
    await stage.call('keys/write', write, { host: 'rebound.example', origin: 'http://rebound.example' })
    expect(String(await stage.get('motd'))).toBe('hello')
  }
  expect(await stage.call('keys/write', write)).toBeNull()
})

for (const [store, program] of [
  ['Folkmoot', FOLKMOOT],
  ['etcd 3.4', 'etcd'],
]) {
  test(`a certificate of root opens the connection to ${store}, but is no login`, async ({ stage, ui }) => {
    const make = `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes`
    const leaf = `-addext subjectAltName=IP:${stage.host} -addext basicConstraints=CA:false -CA ca -CAkey ca.key`
    execSync(`${make} -subj /CN=ca -out ca -keyout ca.key && ${make} -subj /CN=root ${leaf} -out cert -keyout key`, {
      cwd: stage.folder,
      stdio: 'pipe',
    })
    const url = stage.url(1).replace('http', 'https')
    Object.assign(stage.env, {
      FOLKMOOT_ENDPOINTS: url,
      FOLKMOOT_CACERT: 'ca',
      FOLKMOOT_CERT: 'cert',
      FOLKMOOT_KEY: 'key',
    })
    await stage.members(
      1,
      '--cert-file cert --key-file key --trusted-ca-file ca --client-cert-auth'.split(' '),
      program,
      'https',
    )
    await prepare(stage)
    await stage.standalone()
    await stage.open('configuration?namespace=shop')
    await expect(ui.editor).toHaveText('1')
    // A member that responds late is left out.
    await expect
      .poll(async () => (await stage.call('cluster/activity', { with_clients: true }))[0]?.counters?.writes ?? 0)
      .toBeGreaterThan(0)
    await stage.users()
    for (const name of CALLS) expect.soft(await attempt(stage, name), name).toMatchObject({ code: 'AUTH_FAILED' })
    if (program === FOLKMOOT) {
      const curl = `curl -s --noproxy '*' --cacert ca --cert cert --key key -H 'origin: ${url}' -d '{"prefix":""}' ${url}/console/api/keys/list`
      expect(String(execSync(curl, { cwd: stage.folder }))).toContain('AUTH_FAILED')
    }
  })
}

test('a secret reaches the browser only after a request for it', async ({ stage, page, ui }) => {
  await stage.members()
  const schema = stage.file('s.json', '{"properties":{"db":{"properties":{"pin":{"writeOnly":true}}}}}')
  await stage.run('config set shop db.yaml', 'host: a\npin: hunter1', '--schema', schema)
  await stage.run('config set shop db.yaml', 'host: b\npin: hunter2\nurl: pg://u:hunter5@h', '--percent', '5')
  await stage.run('config set shop mail/password hunter3 --percent 5')
  await stage.put('/registry/secrets/default/tls', 'hunter4')
  const { matches } = await stage.call('keys/search', { prefix: '', text: 'hunter' })
  expect(matches).toHaveLength(6)
  for (const { key, excerpt } of matches) {
    expect(
      [excerpt, (await stage.call('keys/history', { key, until: 0, reveal: false })).versions[0].value],
      key,
    ).toEqual([null, null])
  }
  for (const name of ['config/get', 'config/diff', 'config/values']) {
    const text = JSON.stringify(await stage.call(name, { namespace: 'shop', after: 3, reveal: false }))
    expect(text).toContain('***')
    expect(text).not.toContain('hunter')
  }
  for (const address of ['configuration?namespace=shop', 'keys?key=/registry/secrets/default/tls']) {
    await stage.open(address)
    await expect(ui.main).toContainText('hidden')
    await page.getByRole('button', { name: 'Show secret' }).click()
    await expect(ui.editor).toContainText('hunter')
  }
})

test('a namespace with recipients takes no secret in the clear', async ({ stage, ui }) => {
  await stage.members()
  const schema = stage.file('s.json', '{"properties":{"pin":{"writeOnly":true}}}')
  await stage.run('config set shop pin hunter1 --schema', schema, '--recipients', await stage.run('config keygen key'))
  const { revision, items } = await stage.call('config/get', { namespace: 'shop', reveal: true })
  expect(items[0].text).toMatch(/^folkmoot-age:/)

  const publish = (items: object) =>
    stage.call('config/publish', { namespace: 'shop', items, based_on: revision, message: '', labels: {} })
  const refusal = JSON.stringify(await publish({ pin: 'hunter2' }))
  expect(refusal).toContain('console cannot encrypt')
  expect(refusal).not.toContain('hunter')
  expect((await publish({ rps: '1' })).number).toBe(2)

  await stage.open('configuration?namespace=shop')
  await expect(ui.main).toContainText('This item has encrypted secrets')
  await stage.open('configuration?namespace=shop&item=rps')
  await expect(ui.main).toContainText('Type no secret here')
})

test('one value changes in place beside an encrypted secret, without its key', async ({ stage, ui }) => {
  await stage.members()
  const schema = stage.file('s.json', '{"properties":{"password":{"writeOnly":true}}}')
  const all = '# The pool.\npassword: hunter1\ndb:\n  idle: 2\n  pool: 10\n'
  const prod = '---\nspring.config.activate.on-profile: prod\ndb: {pool: 50}\n'
  const recipient = await stage.run('config keygen key')
  await stage.run('config set shop _.yaml', all + prod, '--schema', schema, '--recipients', recipient)
  const stored = async () => String(await stage.get('config/shop/items/_.yaml'))
  const before = await stored()

  await stage.open('configuration?namespace=shop&tab=values')
  await ui.button('Edit', 'db.pool').last().click()
  await expect(ui.dialog).toContainText('folkmoot config set shop db.pool 50 --profile prod')
  await ui.confirm({ Value: '60' })
  await expect(ui.main).toContainText(/Releases\s*2/)
  await ui.button('Delete', 'db.idle').click()
  await ui.confirm()

  expect(await stored()).toBe(before.replace('pool: 50', 'pool: 60').replace('  idle: 2\n', ''))
  await expect(ui.row('password')).toContainText('***')
  await expect(ui.button('Edit', 'password')).toHaveCount(0)

  // An item whose name looks like a path must not stand for the value in the file.
  await stage.run('config set web _.yaml', 'db: {pool: 1}')
  await stage.run('config set web db.pool stray --kind item')
  await stage.open('configuration?namespace=web&tab=values')
  await ui.button('Delete', 'stray').click()
  await ui.dialog.getByRole('button', { name: 'Delete' }).click()
  await expect(ui.dialog).toContainText('edit its item')
})

test('the first page has less than 150 KB, and all files less than 500 KB', async ({ stage, page, ui }) => {
  await stage.members()
  let first = 0
  page.on(
    'response',
    (response) => (first += response.request().method() === 'GET' ? Number(response.headers()['content-length']) : 0),
  )
  await stage.open('')
  await expect(ui.row('m1')).toBeVisible()
  expect(first).toBeLessThan(150e3)
  expect(readdirSync('dist/app').reduce((sum, name) => sum + statSync(`dist/app/${name}`).size, 0)).toBeLessThan(500e3)
})

test('no call leaves a connection or a worker behind', async ({ stage }) => {
  // The scan for the metric would open its own connection at some moment of the test.
  const [member] = await stage.members(1, ['--problem-metrics=off'])
  await prepare(stage)
  const sockets = () =>
    String(execSync(`ls -l /proc/${member!.pid}/fd || true`, { stdio: 'pipe' })).match(/socket|pidfd/g)!.length
  await stage.call('access/session')
  const before = sockets()
  for (const name of [...CALLS, ...CALLS, ...CALLS]) await attempt(stage, name)
  await expect.poll(sockets).toBeLessThanOrEqual(before)
})
