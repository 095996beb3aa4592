/** The page of one service, and the map of all. */

import { expect, type Stage, test } from './stage'

function register(stage: Stage, service: string, id: string, calls = '') {
  const words = `registry register ${service} 10.0.0.7:80 --ttl 60 --attr folkmoot-calls=${calls}`.split(' ')
  return stage.start(words, { FOLKMOOT_INSTANCE_ID: id })
}

test('one page shows a service with its work and its callers, and changes them', async ({ stage, page, ui }) => {
  await stage.members()
  const own = { FOLKMOOT_INSTANCE_ID: 'orders-1' }
  register(stage, 'orders', 'orders-1', 'ledger')
  register(stage, 'shop', 'shop-1', 'orders')
  const job = stage.start(['every', 'apps/orders/invoices', '1h', '--', 'false'], own)
  stage.start(['elect', 'indexer', 'anything'], own)
  stage.start(['elect', 'of-others', 'anything'], { FOLKMOOT_INSTANCE_ID: 'shop-1' })
  await stage.run('config set orders rps 10')
  const table = (name: string) => page.getByRole('region', { name, exact: true })

  await stage.open('services?service=orders')
  await expect(table('Called by')).toContainText(/shop\s*1 of 1 healthy/)
  await expect(table('Calls')).toContainText(/ledger\s*No instances/)
  await expect(table('Leaders').getByRole('row')).toHaveText([/Election/, /indexer\s*orders-1:\d+/])

  await ui.button('Run now').click()
  await ui.confirm()
  await expect(ui.main).toContainText('Job failed')
  await expect(table('Jobs')).toContainText('Failed')
  job.kill()
  await table('Jobs').getByRole('button', { name: 'Delete' }).click()
  await ui.confirm()
  await expect(table('Jobs')).toHaveCount(0)

  await ui.button('Set weight').click()
  await ui.confirm({ Weight: '7' })
  expect(JSON.parse(await stage.run('registry list orders -w json'))).toMatchObject([{ weight: 7 }])

  await expect(table('Settings')).toContainText(/rps.*hidden/s)
  await expect(ui.button('Edit')).toHaveCount(0)
  await ui.button('Show values').click()
  await expect(table('Settings')).toContainText(/rps.*10/s)
  await ui.button('Edit').click()
  await ui.confirm({ Value: '20' })
  await expect(page.getByRole('img', { name: /Instances over time.*Releases: 2/ })).toBeVisible()
  await ui.button('Roll back').click()
  await ui.confirm()
  expect(await stage.run('config get orders rps')).toBe('10')

  await ui.button('Drain').click()
  await ui.confirm()
  await expect(ui.main).toContainText(/healthy 0\s*draining 1\s*failed 0/)
  await stage.run('compact', String(JSON.parse(await stage.run('get a -w json')).header.revision))
  await page.reload()
  await expect(ui.main).toContainText(/healthy 0\s*draining 1\s*failed 0/)
})

test('the map and the page show only what the user may read', async ({ stage, page, ui }) => {
  await stage.members()
  const record = (calls: string) => JSON.stringify({ Addr: 'h:1', Metadata: { attrs: { 'folkmoot-calls': calls } } })
  await stage.put('services/default/orders/a', record('ledger'))
  await stage.put('services/default/ledger/a', record(''))
  await stage.put('services/default/hidden/a', record('orders'))
  await stage.run('config set orders rps 12345')
  await stage.users('--prefix read services/default/orders/')

  await stage.open('map')
  await ui.logIn('kim')
  await expect(page.getByRole('link', { name: /^ledger/ })).toContainText('Health unknown')
  await expect(ui.main).not.toContainText('hidden')
  await page.getByRole('link', { name: /^orders/ }).click()
  await expect(ui.main).toContainText('Only the services that you may read')
  await expect(ui.main).not.toContainText(/hidden|12345/)
})

test('a map of 200 services keeps its names readable, and narrows down', async ({ stage, page, ui }) => {
  await stage.members()
  await stage.fill(200, (at) => {
    const calls = [2 * at + 1, 2 * at + 2, at + 37].filter((other) => other <= 200).map((other) => `svc-${other}`)
    const record = { Addr: 'h:1', Metadata: { attrs: { 'folkmoot-calls': [...calls, 'svc-0'].join() } } }
    return [`services/default/svc-${at}/a`, JSON.stringify(record)]
  })
  const boxes = page.getByRole('region', { name: 'Calls' }).getByRole('link')

  await stage.open('map')
  await expect(ui.main.getByRole('link')).toHaveCount(201)
  await expect(page.getByRole('link', { name: /^svc-200/ })).toBeInViewport()
  await page.getByRole('link', { name: /^svc-150/ }).click()
  await expect(boxes).toHaveCount(5)

  await page.goBack()
  await ui.button('Draw all').click()
  await expect(boxes).toHaveCount(201)
  await expect(page.getByRole('link', { name: /^svc-0/ }).first()).toContainText('199 callers')
  await page.getByText('An arrow points').scrollIntoViewIfNeeded()
  await expect(boxes.filter({ hasText: /^\s*svc-200/ })).toBeInViewport()
  expect((await boxes.first().boundingBox())?.width).toBeGreaterThan(120)

  await ui.button('Only unhealthy').click()
  await expect(boxes).toHaveText([/^svc-(99|163)/, /^svc-(99|163)/, /^svc-200\s*No instances/])
  await ui.button('Only unhealthy').click()
  await page.getByLabel('Focus on a service').fill('svc-1')
  await expect(boxes).toHaveCount(5)
  await page.getByLabel('Focus on a service').fill('svc-0')
  await expect(boxes).toHaveCount(4)
  await expect(ui.main).toContainText('Its other callers')
})
