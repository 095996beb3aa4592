/** The picker, and pages and actions that stay within one environment. */

import type { Page } from '@playwright/test'
import { expect, type Stage, test } from './stage'

const PREFIX = '.folkmoot/environments/'
const picker = (page: Page) => page.getByRole('combobox', { name: 'Environment' })

async function fill(stage: Stage) {
  for (const name of ['prod', 'staging']) {
    await stage.run(`--environment ${name} config set shop db ${name}-db`)
    await stage.run(`--environment ${name} put owner team-${name}`)
    await stage.run(`--environment ${name} registry expect api-${name} --min 1`)
  }
}

test('the picker appears with the first environment, and links, reloads and changes keep to it', async ({
  stage,
  page,
  ui,
}) => {
  await stage.members()
  await stage.run('put owner nobody')
  await stage.open('keys?key=owner')
  await expect(ui.main).toContainText('nobody')
  await expect(picker(page)).toHaveCount(0)

  await fill(stage)
  await page.reload()
  await picker(page).selectOption('staging')
  await expect(page).toHaveURL(/\?environment=staging#\/keys$/)
  await page.getByRole('link', { name: 'owner' }).click()
  await page.reload()
  await expect(ui.main).toContainText('team-staging')
  await expect(picker(page)).toHaveValue('staging')

  await ui.button('Delete').click()
  await expect(ui.dialog).toContainText('In environment staging')
  await expect(ui.dialog).toContainText('folkmoot --environment staging delete -- owner')
  await ui.confirm()
  const owners = ['', `${PREFIX}prod/`, `${PREFIX}staging/`].map((prefix) => stage.get(`${prefix}owner`))
  expect((await Promise.all(owners)).map(String)).toEqual(['nobody', 'team-prod', ''])

  // A worker process reads this page.
  await page.goto(`${stage.origin}/console?environment=prod#/configuration?namespace=shop&tab=values`)
  await expect(ui.main).toContainText('prod-db')

  await stage.open('keys?key=owner')
  await ui.button('Delete').click()
  await expect(ui.dialog).toContainText('Outside environments')
  await expect(ui.dialog).toContainText("folkmoot --environment '' delete -- owner")

  const outside = await stage.call('keys/search', { prefix: `${PREFIX}prod/config/shop/items/`, text: 'db' })
  expect(outside.matches).toMatchObject([{ excerpt: null }])

  await page.goto(`${stage.origin}/console/?environment=prdo`)
  await expect(page.getByText('It has no keys')).toBeVisible()
  await page.goto(`${stage.origin}/console/?environment=Prod`)
  await expect(ui.main).toContainText('lowercase letters')
})

test('the overview leads to the problems of every environment', async ({ stage, page, ui }) => {
  await stage.members()
  await fill(stage)
  await stage.open('overview')
  await expect(ui.main).toContainText(/api-prod\s*prod.*api-staging\s*staging/s)
  await expect(ui.button('Dismiss')).toHaveCount(0)

  await page.getByRole('link', { name: 'api-staging' }).click()
  await expect(picker(page)).toHaveValue('staging')
  await ui.button('Dismiss').click()
  await expect(ui.dialog).toContainText('folkmoot --environment staging problems dismiss')
  await ui.confirm()

  await page.getByRole('link', { name: 'Overview' }).click()
  await expect(ui.main).toContainText('1 dismissed')
  await expect(ui.main).not.toContainText('api-prod')
  await expect(stage.run('problems --environment prod')).rejects.toMatchObject({ code: 3 })
})

test('a role is permitted in one environment, and its user gets only that', async ({ stage, page, ui }) => {
  await stage.members()
  await fill(stage)
  await stage.users()
  await page.goto(`${stage.origin}/console/?environment=staging#/access`)
  await ui.logIn('root')

  await ui.button('Permit recipe').click()
  await ui.dialog.getByLabel('Recipe').selectOption('Publish a configuration')
  await expect(ui.dialog).toContainText('folkmoot --environment staging role permit team')
  await ui.dialog.getByRole('textbox', { name: 'Name' }).fill('shop')
  await ui.confirm()
  await expect(ui.main).toContainText(`${PREFIX}staging/config/shop/*`)
  await ui.button('Add user').click()
  await expect(ui.dialog).toContainText(/For the whole cluster.*folkmoot user add/s)
  await ui.button('Cancel').click()

  await ui.button('Log out').click()
  await ui.logIn('kim')
  await expect(picker(page).getByRole('option')).toHaveText(['(none)', 'staging'])
  await page.goto(`${stage.origin}/console/?environment=staging#/configuration?namespace=shop&tab=values`)
  await ui.row('staging-db').getByRole('button').first().click()
  await ui.confirm({ Value: 'new-db' })
  expect(await stage.run('--environment staging config get shop db')).toBe('new-db')
  expect(await stage.run('--environment prod config get shop db')).toBe('prod-db')

  await page.goto(`${stage.origin}/console/?environment=prod#/configuration`)
  await expect(ui.main).toContainText('No configuration that you may read')
})
