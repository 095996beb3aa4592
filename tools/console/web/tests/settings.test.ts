/** The settings that a reader's model declares. */

import { resolve } from 'node:path'
import { expect, test } from './stage'

const READER = `
import { createRequire } from 'node:module'
const require = createRequire(${JSON.stringify(resolve('../../../sdk-node/package.json'))})
const [{ Client }, { z }] = [require('folkmoot'), require('zod')]
await Client.create().config('shop').typed(z.object({
  rps: z.int().min(1).max(100).default(10).describe('<b>Requests</b> in a second'),
  debug: z.boolean().default(false),
  level: z.enum(['info', 'warn']).default('info'),
  hosts: z.array(z.string()).default([]),
  db: z.object({ code: z.string().pipe(z.string().meta({ secret: true })).default('hunter2') }).prefault({}),
}), { id: 'web', onChange() {} })
setInterval(() => {}, 60_000)
`

test('each setting is listed and has a fitting control, and a bad value needs a second step', async ({
  stage,
  page,
  ui,
}) => {
  await stage.members()
  const reader = stage.start([stage.file('reader.mjs', READER)], {}, process.execPath)
  await expect.poll(async () => (await stage.run('config readers shop')) + reader.output).toContain('current')
  await stage.open('configuration?namespace=shop')
  const cells = (name: string) => ui.row(name).getByRole('cell')
  await expect(cells('rps')).toContainText(['<b>Requests</b> in a second', 'integer, 1 to 100', '10', '–', '10'])
  await expect(cells('db.code')).toContainText(['string', '***'])

  for (const [name, choice] of [
    ['debug', 'true'],
    ['level', 'warn'],
  ] as const) {
    await ui.button('Edit', name).click()
    await ui.dialog.getByRole('combobox').selectOption(choice)
    await ui.confirm()
    await expect(cells(name).nth(4)).toHaveText(choice)
  }
  await ui.button('Edit', 'hosts').click()
  await ui.confirm({ Value: '["a"]' })
  await expect(cells('hosts').nth(4)).toHaveText('["a"]')

  await ui.button('Edit', 'rps').click()
  await ui.dialog.getByRole('spinbutton').fill('500')
  await ui.button('Publish').click()
  await expect(ui.dialog).toContainText('rps is greater than the maximum of 100')
  expect(await stage.run('config get shop')).not.toContain('500')

  await ui.button('Publish anyway').click()
  await expect(cells('rps')).toContainText([/500\s*rejected/, /10\s*earlier value/])
  await expect(page.getByRole('status').filter({ hasText: 'Published' })).toHaveCount(0)
  await ui.button('Roll back').click()
  await expect(ui.dialog.locator('del')).toContainText('500')
  await ui.confirm()
  await expect(ui.main).not.toContainText('rejected')

  await ui.button('Reset', 'level').click()
  await ui.confirm()
  await expect(cells('level').nth(4)).toHaveText('info')
})
