/** Prints the figures of docs/guides/console.md. Each is the median of five runs, and includes the driver's own delay. */

import type { Page } from '@playwright/test'
import { test } from './stage'

async function measure(
  page: Page,
  name: string,
  prepare: () => Promise<unknown>,
  act: (run: number) => Promise<string>,
) {
  const times = []
  for (let run = 0; run < 5; run++) {
    await prepare()
    const start = performance.now()
    await page.waitForFunction((text) => document.body.textContent.includes(text), await act(run))
    times.push(Math.round(performance.now() - start))
  }
  console.log(`${name}: ${times.toSorted((a, b) => a - b)[2]} ms (${times.join(' ')})`)
}

test('100,000 keys of 100 bytes', async ({ stage, page }) => {
  await stage.members()
  await stage.fill(100_000, (index) => [`tenant-${index % 100}/key-${index}`, `value-${index}.`.padEnd(100, 'x')])
  await measure(
    page,
    'first view',
    () => page.goto('about:blank'),
    () => stage.open('keys').then(() => 'tenant-99/'),
  )
  await measure(
    page,
    'a change is visible',
    async () => {},
    (run) => stage.put(`new-${run}`, '').then(() => `new-${run}`),
  )
  await page.keyboard.press('/')
  const input = page.getByRole('combobox')
  await measure(
    page,
    'search with many matches',
    () => input.clear(),
    () => input.fill('key-5').then(() => 'tenant-0/key-500'),
  )
  await measure(
    page,
    'search for the last value',
    () => input.clear(),
    () => input.fill('value-99999.').then(() => 'key-99999'),
  )
})

test('10,000 instances of 1,000 services', async ({ stage, page }) => {
  await stage.members()
  stage.start('registry register model 10.0.0.1:80 --id i --zone eu-a --version 1.0.0'.split(' '))
  let record = ''
  while (!record) record = String(await stage.get('services/default/model/i'))
  await stage.fill(10_000, (index) => [`services/default/s${index % 1000}/i${index}`, record])
  await measure(
    page,
    'first view',
    () => page.goto('about:blank'),
    () => stage.open('services').then(() => '10,001'),
  )
  await measure(
    page,
    'a change is visible',
    async () => {},
    (run) => stage.put(`services/default/a/${run}`, record).then(() => `10,00${run + 2}`),
  )
  const input = page.getByLabel('Filter')
  await measure(
    page,
    'search',
    () => input.clear(),
    () => input.fill('s999').then(() => 's999'),
  )
})

test('10,000 instances and 1,000 jobs', async ({ stage, page }) => {
  await stage.members()
  stage.start('registry register model 10.0.0.1:80 --id i'.split(' '))
  let record = ''
  while (!record) record = String(await stage.get('services/default/model/i'))
  await stage.fill(10_000, (index) => [`services/default/s${index % 1000}/i${index}`, record])
  const run = { schedule: '1h', tick_ms: 1, attempt: 1, runner: 'a', state: 'failed', error: 'no luck', started_ms: 1 }
  await stage.fill(1000, (index) => [`job-${index}/last`, JSON.stringify(run)])
  await stage.fill(1000, (index) => [`.folkmoot/recipes/job-${index}/job`, ''])
  for (const [address, text] of [
    ['overview', 'began'],
    ['timeline', 'Author'],
    ['jobs', 'Next tick'],
  ] as const) {
    await measure(
      page,
      address,
      () => page.goto('about:blank'),
      () => stage.open(address).then(() => text),
    )
  }
})
