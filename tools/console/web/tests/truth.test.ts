/** A page says that all is well, or that an action has worked, only if it's true. */

import { execSync } from 'node:child_process'
import { expect, FOLKMOOT, test } from './stage'

for (const store of ['Folkmoot', 'etcd']) {
  test(`on ${store} with TLS, a page says so while a majority hangs`, async ({ stage, ui }) => {
    const names = `-subj /CN=member -addext subjectAltName=IP:${stage.host}`
    const make = 'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    const leaf = `${names} -addext basicConstraints=CA:false -CA ca -CAkey ca.key -out cert -keyout key`
    execSync(`${make} -subj /CN=ca -out ca -keyout ca.key && ${make} ${leaf}`, { cwd: stage.folder, stdio: 'pipe' })
    const endpoints = [1, 2, 3].map((number) => stage.url(number).replace('http', 'https')).join()
    Object.assign(stage.env, { FOLKMOOT_ENDPOINTS: endpoints, FOLKMOOT_CACERT: 'ca' })
    const program = store === 'etcd' ? (process.env.ETCD ?? 'etcd') : FOLKMOOT
    const members = await stage.members(3, ['--cert-file', 'cert', '--key-file', 'key'], program, 'https')
    await stage.standalone()
    await stage.open('overview')
    await expect(ui.tile('Members up')).toContainText('3 of 3')

    members[0]?.kill('SIGSTOP')
    await expect(ui.tile('Members up')).toContainText('2 of 3')
    members[1]?.kill('SIGSTOP')
    await expect(ui.main).toContainText('may be out of date since')
    await expect(ui.main).not.toContainText('healthy')

    for (const member of members) member.kill('SIGCONT')
    await expect(ui.tile('Members up')).toContainText('3 of 3')
    await expect(ui.main).not.toContainText('out of date')
  })
}

test('a page is no longer healthy once its own member hangs', async ({ stage, ui }) => {
  const [member] = await stage.members()
  await stage.open('overview')
  await expect(ui.main).toContainText('healthy')
  member?.kill('SIGSTOP')
  await expect(ui.main).toContainText('may be out of date since')
  await expect(ui.main).not.toContainText(/healthy|1 of 1/)
  member?.kill('SIGCONT')
  await expect(ui.main).toContainText('healthy')
})

test('typing at the end of a line keeps its line ending', async ({ stage, page, ui }) => {
  await stage.members()
  for (const [key, rest] of Object.entries({ windows: 'a=1\r\n', mixed: 'a=1\n' })) {
    await stage.put(key, `port=80\r\n${rest}`)
    await stage.open(`keys?key=${key}`)
    await expect(page.getByRole('heading', { name: key })).toBeVisible()
    await ui.button('Edit').click()
    await ui.editor.press('ControlOrMeta+Home')
    await ui.editor.press('End')
    await page.keyboard.type('80')
    await ui.button('Review').click()
    await ui.confirm()
    expect(String(await stage.get(key))).toBe(`port=8080\r\n${rest}`)
  }
})

test('an item that is not UTF-8 is read-only, and secrets can be hidden during an edit', async ({
  stage,
  page,
  ui,
}) => {
  await stage.members()
  const schema = stage.file('s.json', '{"properties":{"db":{"properties":{"pin":{"writeOnly":true}}}}}')
  await stage.run('config set shop db.yaml', 'spare: &a hunter1\npin: *a', '--schema', schema)
  await stage.put('config/shop/items/motd.txt', Buffer.from('caf\xe9\nhello', 'latin1'))
  const values = await stage.call('config/values', { namespace: 'shop', reveal: false })
  expect(JSON.stringify(values)).toMatch(/^(?!.*hunter).*db\.spare/)

  await stage.open('configuration?namespace=shop&item=motd.txt')
  await ui.button('Show secrets').click()
  await expect(ui.main).toContainText('isn’t valid UTF-8')
  await expect(ui.editor).toHaveAttribute('aria-readonly', 'true')

  await page.getByRole('link', { name: 'db.yaml' }).click()
  await expect(ui.editor).toContainText('hunter1')
  await ui.type('pin: hunter2')
  await ui.button('Hide secrets').click()
  await expect(ui.editor).toContainText('***')
  await expect(ui.main).toContainText('1 unpublished change')
})

test('a rollout shows what it removes', async ({ stage, ui }) => {
  await stage.members()
  await stage.run('config set shop limits.yaml', 'burst: 5\nrps: 10')
  await stage.run('config set shop limits.yaml', 'rps: 10', '--percent', '10')
  await stage.open('configuration?namespace=shop&tab=values')
  await expect(ui.row('limits.burst')).toContainText('removal staged')
  await expect(ui.row('limits.rps')).not.toContainText('staged')
})

test('a host goes into maintenance and back, and an undrain in between says why it has no effect', async ({
  stage,
  page,
  ui,
}) => {
  await stage.members()
  stage.start([
    'agent',
    '--node=n1',
    '--advertise-address=10.0.0.7',
    `--http-listen=${stage.host}:8500`,
    '--dns-listen=off',
    '--xds-listen=off',
  ])
  const register = () =>
    fetch(`http://${stage.host}:8500/v1/agent/service/register`, {
      method: 'PUT',
      body: '{"Name":"gateway","Port":80}',
    })
  await expect.poll(() => register().then(({ ok }) => ok, String)).toBe(true)
  await stage.put('services/default/account-gateway/a', '{"Addr":"10.0.0.1:1","Metadata":{}}')

  await stage.open('hosts')
  await page.getByRole('link', { name: 'n1', exact: true }).click()
  await ui.button('Begin maintenance').click()
  await ui.confirm({ Reason: 'reboot' })
  await expect(ui.row('gateway@n1')).toContainText(/Maintenance.*reboot/)

  await page.keyboard.press('/')
  await page.keyboard.type('gateway')
  await expect(page.getByRole('option')).toContainText([
    /^gateway\s*default\s*Service/,
    /^gateway@n1/,
    /^account-gateway/,
  ])
  await page.keyboard.press('Enter')
  await ui.button('Undrain').click()
  await ui.dialog.getByRole('button', { name: 'Undrain' }).click()
  await expect(ui.dialog).toContainText('stays out')
  await ui.dialog.getByRole('button', { name: 'Cancel' }).click()

  await stage.open('hosts?host=n1')
  await ui.button('End maintenance').click()
  await ui.confirm()
  await expect(ui.row('gateway@n1')).toContainText('Up')
})

test('an API token is created and revoked', async ({ stage, page, ui }) => {
  await stage.members()
  await stage.users('read team/ --prefix')
  await stage.open('access')
  await ui.logIn('root')
  await ui.button('Create token').click()
  await ui.confirm({ Name: 'deploy' })
  const secret = await page.getByRole('dialog', { name: 'The secret of deploy' }).locator('pre').textContent()
  await ui.confirm()

  const read = () => stage.gateway('auth/authenticate', { name: 'token', password: secret })
  await read()
  await ui.button('Revoke', 'deploy').click()
  await ui.confirm()
  await expect(read()).rejects.toThrow()
})

test('a dead letter is read whole, and a fixed period keeps its events', async ({ stage, page, ui }) => {
  await stage.members()
  await stage.put('mail/dead/id0', `${'x '.repeat(400)}the end`)
  await stage.open('queues?queue=mail')
  await page.getByRole('link', { name: 'id0' }).click()
  await expect(ui.editor).toContainText('the end')

  await stage.run('config set shop rps 1')
  await stage.open('timeline?subject=config:')
  await expect(ui.row('Release 1')).toBeVisible()
  await page.getByRole('link', { name: 'Fix period' }).click()
  await stage.run('config set shop rps 2')
  await page.reload()
  await expect(ui.row('Release')).toHaveText([/Release 1/])
})

test('the list of keys keeps its pages while others write', async ({ stage, page, ui }) => {
  await stage.members()
  await stage.fill(700, (index) => [`k${1000 + index}`, ''])
  await stage.open('keys')
  const key = (name: string) => page.getByRole('link', { name, exact: true })
  for (const next of ['k1200', 'k1400', 'k1600']) {
    await ui.button('Show more').click()
    await expect(key(next)).toBeVisible()
  }
  await stage.put('a', '')
  await expect(key('a')).toBeVisible()
  await expect(key('k1599')).toHaveCount(1)
  await expect(key('k1699')).toBeVisible()

  await key('k1650').click()
  await page.reload()
  await expect(key('k1650')).toBeInViewport()
})

test('a key whose name looks like a lease makes up no lock', async ({ stage }) => {
  await stage.members()
  await stage.put('team/1', 'data')
  stage.start(['lock', 'team/locks/deploy'])
  await expect.poll(() => stage.run('locks')).toContain('deploy')
  await stage.gateway('lease/grant', { ID: 1, TTL: 600 })
  const { locks } = await stage.call('locks/list', { prefix: 'team/' })
  expect(locks).toMatchObject([{ name: 'team/locks/deploy', kind: 'lock' }])
})

test('a refused removal is no lost quorum, and a lost quorum makes no user root', async ({ stage, page, ui }) => {
  const members = await stage.members(3)
  await stage.users('read team/ --prefix')
  await stage.open('cluster')
  await ui.logIn('root')
  members[2]?.kill('SIGKILL')
  await expect(ui.row('m3')).toContainText('Down')
  await ui.button('Remove', 'm2').click()
  await ui.dialog.getByLabel('Type m2').fill('m2')
  await ui.dialog.getByRole('button', { name: 'Remove' }).click()
  await expect(ui.dialog).toContainText('The change was refused')
  await ui.dialog.getByRole('button', { name: 'Cancel' }).click()

  await ui.button('Log out').click()
  await ui.logIn('kim')
  members[1]?.kill('SIGKILL')
  await expect(ui.main).toContainText('out of date')
  await page.reload()
  await expect(ui.row('m1')).toBeVisible()
  await expect(ui.main.getByRole('button', { name: /Add member|Remove/ })).toHaveCount(0)
})

test('the edit of a key is hidden with its secret', async ({ stage, ui }) => {
  await stage.members()
  await stage.put('app/env', 'DB_PASS=hunter1')
  await stage.open('keys?key=app/env')
  await ui.button('Show secret').click()
  await ui.button('Edit').click()
  await ui.type('DB_PASS=hunter2')
  await ui.button('Hide secret').click()
  await expect(ui.main).toContainText('Your edit is kept')
  await expect(ui.editor).toHaveCount(0)
  await ui.button('Show secret').click()
  await expect(ui.editor).toHaveText('DB_PASS=hunter2')
})
