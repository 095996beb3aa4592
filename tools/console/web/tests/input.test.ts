/** Unusual data and failures: the page says what happened, and keeps the user's text. */

import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { sh } from '../src/lib/format'
import { expect, test } from './stage'

/** A Deployment, encoded by k8s.io/api 0.37. */
const DEPLOYMENT =
  'azhzAAoVCgdhcHBzL3YxEgpEZXBsb3ltZW50EtwBCicKA3dlYhIAGgAiACoAMgA4AEIICKXr3MoGEABaCgoDYXBwEgN3ZWISogEIABqAAQoQCgASABoAIgAqADIAOABCABJsChMKBGNvbmYSC5oBCAoGCgRzaXRlEjkKBW5naW54EgpuZ2lueDoxLjI5KgBCEgoQCgZtZW1vcnkSBgoENjRNaWoAcgCAAQCIAQCQAQCiAQAaADIAQgBKAFIAWABgAGgAggEAigEAmgEAwgEAIhcKABITCgYIABABGgASCQgBEAAaAzI1JSgAOAAaDAgAEAAYACAAKAA4ABoAIgA='

test('a save never overwrites an unseen change of a key or of a configuration', async ({ stage, ui }) => {
  await stage.members()
  for (const [address, set, key] of [
    ['keys?key=motd', 'put motd', 'motd'],
    ['configuration?namespace=shop', 'config set shop motd', 'config/shop/items/motd'],
  ] as const) {
    await stage.run(set, 'first')
    await stage.open(address)
    if (key === 'motd') await ui.button('Edit').click()
    await expect(ui.editor).toHaveText('first')
    await ui.type('mine')
    await ui.button('Review').click()
    await stage.run(set, 'theirs')
    await ui.dialog.locator('.primary').click()
    await expect(ui.dialog.getByRole('alert')).toContainText('changed')
    expect(String(await stage.get(key))).toBe('theirs')
    await ui.button('Cancel').click()
    await stage.open('cluster')
    await expect(ui.editor).toHaveCount(0)
    await stage.open(address)
    await ui.button('Compare and overwrite').click()
    await expect(ui.dialog.locator('del')).toContainText('theirs')
    await ui.confirm()
    expect(String(await stage.get(key))).toBe('mine')
  }
})

test('each kind of change invalidates an open publication and an open rollback', async ({ stage }) => {
  await stage.members()
  const changes = [
    'config set shop a 1',
    'config set shop a 2 --percent 5',
    'config abort shop',
    `config schema set shop ${stage.file('s', '{}')}`,
    'put config/shop/items/b 1',
    'put config/shop/items/c 1',
  ]
  for (const change of changes) {
    const { revision, state } = await stage.call('config/get', { namespace: 'shop', reveal: false })
    await stage.run(change)
    const requests = {
      'config/publish': { message: '', items: { z: '1' }, labels: {}, based_on: revision },
      'config/conclude': { message: '', seen: state, action: { rollback: 0 } },
      'config/delete': { seen: state },
    }
    for (const [name, request] of Object.entries(requests))
      expect((await stage.call(name, { namespace: 'shop', ...request })).code, change).toBe('CONFLICT')
  }
})

test('an edit keeps each other byte of binary, odd and large values', async ({ stage, page, ui }) => {
  await stage.members()
  const bytes = Buffer.from(Array.from({ length: 256 }, (_, byte) => byte))
  for (const [key, name, value, typed] of [
    [Buffer.from([0, 255, 92]), '\\x00\\xff\\\\', bytes, ' 21'],
    ['odd #?%', 'odd #?%', '\ufeffa\r\nb\rc\u2028😀\n', '!'],
    ['json', 'json', '{"id":12345678901234567890, "x":1.0}', '!'],
    ['large', 'large', 'x'.repeat(1_500_000), '!'],
  ] as const) {
    await stage.put(key, value)
    await stage.open('keys')
    await page.getByRole('link', { name, exact: true }).click()
    if (key === 'json') await expect(ui.editor).toContainText('"id": 12345678901234567890,')
    await ui.button('Edit').click()
    await page.getByLabel('New value').press('ControlOrMeta+End')
    await page.keyboard.type(typed)
    await ui.button('Review').click()
    await ui.confirm()
    expect((await stage.get(key)).equals(Buffer.concat([Buffer.from(value), Buffer.from('!')])), name).toBe(true)
  }
})

test('an object of Kubernetes is shown as YAML, and a deleted one is restored', async ({ stage, ui }) => {
  await stage.members()
  await stage.put('/registry/deployments/default/web', Buffer.from(DEPLOYMENT, 'base64'))
  await stage.open('keys?key=/registry/deployments/default/web')
  for (const button of ['Delete', 'Restore']) {
    await ui.button(button).click()
    await ui.confirm()
  }
  for (const text of [
    'kind: Deployment',
    '2026-01-02T03:04:05Z',
    'app: web',
    'replicas: 0',
    'name: conf configMap: name: site',
    'memory: 64Mi',
    'maxSurge: 25%',
  ]) {
    await expect(ui.editor).toContainText(text)
  }
})

test('markup from clients stays text on each page', async ({ stage, page }) => {
  await stage.members()
  const x = '"><script id=x>alert(1)<img id=x src=x onerror=alert(1)>'
  const q = encodeURIComponent(x)
  stage.start([
    'registry',
    'register',
    x,
    '10.0.0.1:1',
    ...['--id', '--zone', '--version', '--tag', '--namespace'].flatMap((flag) => [flag, x]),
  ])
  stage.start(['elect', '--ttl', '60', x, x])
  stage.env.FOLKMOOT_AUTHOR = x
  await Promise.all([
    stage.run('config set', '-m', x, '--', x, x, x),
    stage.put(x, x),
    stage.run('role add', x),
    stage.run('user add --no-password', x),
  ])
  stage.start(['config', 'exec', x, '--id', x, '--prefix=X_', '--min-uptime=0', '--', 'sleep', '600'])
  const tabs = ['items', 'releases', 'readers'].map((tab) => `configuration?namespace=${q}&tab=${tab}`)
  for (const address of [
    'services',
    `services?namespace=${q}&service=${q}`,
    ...tabs,
    `configuration?namespace=${q}&tab=values`,
    'configuration',
    'timeline',
    'coordination',
    `keys?key=${q}`,
    'access',
  ]) {
    await page.goto('about:blank')
    await stage.open(address)
    await expect(page.locator('td, .cm-content').filter({ hasText: x }).first()).toBeVisible()
    await expect(page.locator('#x')).toHaveCount(0)
  }
})

test('a shell reads each word of a shown command unchanged', () => {
  const parts = ['a', ' ', "'", '"', '\\', '$(id)', '`', '\n', '!', '*', '~', ';', 'é', '\x1b', '\\x41', '=', '']
  const words = parts.flatMap((one) => parts.flatMap((two) => parts.map((three) => one + two + three)))
  for (const word of ['a\0b', '--prefix']) expect(sh`folkmoot del ${word}`, 'is not shown').toContain('\0')
  const input = words.map((word) => sh`printf '%s\\0' ${word}`).join('\n')
  expect(String(execFileSync('bash', { input })).split('\0').slice(0, -1)).toEqual(words)
})

test('a stopped member and a lost quorum are explained, and an edit outlasts them', async ({ stage, ui }) => {
  const [, second, third] = await stage.members(3)
  await stage.open('keys?key=motd')
  await ui.button('Create').click()
  await ui.type('mine')
  await stage.open('overview')
  await expect(ui.main).toContainText('The cluster is healthy')
  await expect(ui.tile('Members up')).not.toContainClass('notice')
  third!.kill('SIGKILL')
  await expect(ui.tile('Members up')).toContainClass('warn')
  expect(await ui.main.innerText()).not.toContain('is healthy')
  await expect(ui.main).toContainText(/Member down\s*began.*m3 does not respond.*folkmoot endpoint status/s)
  const removal = ui.main.getByText('folkmoot member remove')
  await expect(removal).toBeHidden()
  await ui.main.getByText('Only if m3 is lost for good').click()
  await expect(removal).toBeVisible()
  second!.kill('SIGKILL')
  await expect(ui.main).toContainText(/m1 cannot reach a majority/i)
  await expect(ui.tile('Members up')).toContainClass('bad')
  await stage.open('keys?key=motd')
  await expect(ui.main).toContainText('may have lost its quorum')
  await expect(ui.editor).toHaveText('mine')
  stage.start(second!.spawnargs.slice(1))
  await ui.button('Review').click()
  await ui.confirm()
  expect(String(await stage.get('motd'))).toBe('mine')
})

test('the pages of a list and of a search return each key once, whatever the sizes of the values', async ({
  stage,
}) => {
  await stage.members()
  const keys = Array.from({ length: 900 }, (_, index) => `k${index % 300}${['', '/', '/a/b'][Math.floor(index / 300)]}`)
  await stage.fill(keys.length, (index) => [keys[index]!, 'needle'])
  for (const key of keys.slice(10, 40)) await stage.put(key, 'x'.repeat(1.4e6) + 'needle')
  for (const [name, expected] of [
    ['keys/search', keys],
    ['keys/list', keys.slice(0, 600)],
  ] as const) {
    const found = []
    for (let from = ''; from !== null;) {
      const { matches, children, next } = await stage.call(name, { prefix: '', text: 'NEEDLE', from })
      found.push(...(children ?? matches.map(({ key }: { key: string }) => key)))
      from = next
    }
    expect(found).toEqual(expected.toSorted())
  }
})

test('a configuration that takes gigabytes to evaluate does not grow the member', async ({ stage }) => {
  const [member] = await stage.members()
  const peak = () => 1024 * Number(readFileSync(`/proc/${member!.pid}/status`, 'utf8').match(/VmHWM:\s*(\d+)/)![1])
  const before = peak()
  // Each pattern compiles to megabytes.
  const schema = JSON.stringify({ allOf: Array.from({ length: 3000 }, (_, index) => ({ pattern: `.{5000}${index}` })) })
  const draft = {
    namespace: 'shop',
    items: { rps: '1' },
    schema,
    based_on: 1,
    message: '',
    labels: {},
  }
  expect((await stage.call('config/preview', draft)).message).toMatch(/too much memory|too long/)
  expect(peak() - before).toBeLessThan(64e6)
  expect(await stage.call('config/preview', { ...draft, schema: '' })).toBeNull()
})

test('a mistyped field publishes nothing, and a mistyped namespace can be deleted', async ({ stage, ui }) => {
  await stage.members()
  await stage.run('config set shpo a 1')
  const draft = { namespace: 'shpo', items: { a: '2' }, based_on: 2, message: '', labels: {}, precent: 5 }
  expect((await stage.call('config/publish', draft)).code).toBe('INVALID_ARGUMENT')

  await stage.open('configuration?namespace=shpo&tab=releases')
  await ui.button('Delete namespace').click()
  await ui.dialog.getByRole('button', { name: 'Delete', exact: true }).click()
  await expect(ui.main).toContainText('No releases yet')
})
