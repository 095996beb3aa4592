/** The main scenario of each page. Those that need no member of Folkmoot also run with `folkmoot console` on etcd. */

import axe from 'axe-core'
import { DEMO_PAGES, expect, FOLKMOOT, test } from './stage'

for (const store of ['Folkmoot', 'etcd']) {
  test.describe(`on ${store}`, () => {
    test.beforeEach(async ({ stage }) => {
      await stage.members(1, [], store === 'etcd' ? (process.env.ETCD ?? 'etcd') : FOLKMOOT)
      if (store === 'etcd') await stage.standalone()
    })

    test('the root leads to the overview, whose charts follow the traffic', async ({ stage, page, ui }) => {
      await page.goto(stage.origin)
      await expect(ui.row('m1')).toContainText('Leader')
      // One put at a time could stay below one per second on a busy machine.
      const traffic = () => Promise.all(Array.from({ length: 10 }, () => stage.put('a', 'b')))
      await expect
        .poll(() => traffic().then(() => ui.main.innerText()), { intervals: [200] })
        .toMatch(/txns\s+[1-9].*Mean\s+\d/s)
      await expect(ui.main).toContainText(store === 'etcd' ? 'etcd does not count' : 'Calls per second')
    })

    test('a service appears, is drained and undrained, and leaves', async ({ stage, page, ui }) => {
      await stage.open('services')
      await expect(ui.main).toContainText('folkmoot registry register')
      const instance = stage.start(
        'registry register api 10.0.0.7:80 --id web-1 --zone eu --version 1.2 --weight 50 --ttl 60'.split(' '),
      )
      await page.getByRole('link', { name: 'api', exact: true }).click()
      await expect(ui.row('web-1')).toContainText(/Up\s*10.0.0.7:80\s*eu\s*1.2\s*50/)
      for (const [button, health] of [
        ['Drain', 'DRAINING'],
        ['Undrain', 'UP'],
      ] as const) {
        await ui.button(button).click()
        await expect(ui.dialog).toContainText('folkmoot registry drain api web-1')
        await ui.confirm()
        expect(await stage.run('registry list api')).toContain(health)
      }
      instance.kill()
      await expect(ui.main).toContainText('No instances')
    })

    test('a configuration is checked, staged, promoted, rejected and rolled back', async ({ stage, page, ui }) => {
      const schema = stage.file('schema.json', '{"properties":{"limits":{"properties":{"rps":{"type":"integer"}}}}}')
      await stage.run('config set shop limits.yaml', 'burst: 5\nrps: 10', '--schema', schema)
      stage.file('t', '{{ config("shop").limits.rps }}')
      for (const [id, most] of [
        ['canary', 99],
        ['strict', 10],
      ]) {
        stage.start(['render', `t:${id}`, '--check', `test $(cat $FOLKMOOT_FILE) -le ${most} -o -e fixed`], {
          FOLKMOOT_INSTANCE_ID: id,
        })
      }
      await stage.open('configuration?namespace=shop')
      await ui.type('burst: 5\nrps: many')
      await expect(page.locator('.cm-lintRange-error')).toHaveText('many')
      await expect(ui.button('Review')).toBeDisabled()
      await ui.type('burst: 5\nrps: 20')
      await ui.button('Review').click()
      await expect(ui.dialog.locator('del, ins')).toHaveText([/-\s*rps: 10/, /\+\s*rps: 20/])
      await ui.confirm({ Message: 'more traffic', Readers: 'id=canary' })
      await page.getByRole('link', { name: 'Readers' }).click()
      await expect(ui.row('canary')).toContainText('release 2')
      await expect(ui.row('strict')).toContainText('release 1')
      await ui.button('Promote').click()
      await ui.confirm()
      await expect(ui.row('strict')).toContainText('Rejected')
      await page.getByRole('link', { name: 'Releases' }).click()
      await expect(ui.row('more traffic')).toContainText('127.0.0.1')
      await expect(ui.row('Release 3')).toContainText(/failed\s*on strict/)

      stage.file('fixed', '')
      await expect(ui.main).toContainText('Release 3 failed on strict')
      await ui.button('Retry').click()
      await ui.confirm()
      await expect(ui.row('Release 3')).toContainText('stable')
      await expect(ui.button('Retry')).toHaveCount(0)

      await ui.button('Roll back to this', 'Release 1').click()
      await expect(ui.dialog.locator('ins')).toContainText('rps: 10')
      await ui.confirm()
      expect(await stage.run('config get shop limits.yaml')).toBe('burst: 5\nrps: 10')
    })

    test('a broken lock goes to its first waiter', async ({ stage, ui }) => {
      await stage.open('coordination')
      const first = stage.start('elect --ttl 60 jobs/report ann'.split(' '))
      await expect(ui.row('jobs/report')).toContainText(/ann.*\d+ s\s*none/)
      const second = stage.start('elect --ttl 60 jobs/report bob'.split(' '))
      await expect(ui.row('jobs/report')).toContainText(/ann.*bob/)
      await ui.button('Break').click()
      await ui.confirm()
      await expect(ui.row('jobs/report')).toContainText(/bob.*none/)
      await expect.poll(() => second.output).toContain('bob')
      await expect.poll(() => first.exitCode).toBeGreaterThan(0)
    })

    test('each holder of a semaphore has a row, and a job has one while it is idle', async ({ stage, ui }) => {
      await stage.open('coordination')
      for (let count = 0; count < 3; count++) stage.start('lock --ttl 60 --limit 2 pool'.split(' '))
      await expect(ui.row('pool')).toContainText([/semaphore.* s\s*\S+:\d+/, /semaphore.* s\s*\S+:\d+/])
      await ui.button('Break', 'pool').last().click()
      await ui.confirm()
      await expect(ui.row('pool')).toContainText([/none/, /none/])
      stage.start(['every', 'yearly', '0 0 1 1 *', '--', 'true'])
      await expect(ui.row('yearly')).toContainText(/job\s*idle.*0 0 1 1 \*/)
      await expect(ui.button('Break', 'yearly')).toHaveCount(0)
      const runner = stage.start('every --ttl 60 busy 1s -- sleep 600'.split(' '))
      await expect(ui.row('busy')).toContainText(`:${runner.pid}`)
    })

    test('a change is found by its value, and taken back in three clicks', async ({ stage, page, ui }) => {
      for (const value of ['{"mode":"calm"}', '{"mode":"Wild"}']) await stage.put('flags/search', value)
      await stage.open('')
      await page.keyboard.press('/')
      await page.keyboard.type('wild')
      await page.getByRole('option', { name: 'flags/search' }).click()
      await expect(ui.row('current')).toContainText(store === 'etcd' ? 'not recorded' : '127.0.0.1')
      await expect(page.locator('ins')).toContainText('"mode": "Wild"')
      await ui.button('Restore').click()
      await ui.confirm()
      expect(String(await stage.get('flags/search'))).toBe('{"mode":"calm"}')
      await stage.run('compact 4')
      await page.reload()
      await expect(ui.main).toContainText('was compacted')
      await expect(ui.button('Restore')).toHaveCount(0)
    })

    test('root grants a permission, and sees the reason for each verdict', async ({ stage, page, ui }) => {
      await stage.users('read jobs/ --prefix')
      await stage.open('access?user=ann&key=jobs/1')
      await ui.logIn('root')
      await ui.button('Add user').click()
      await ui.confirm({ Name: 'ann', Password: 'ann' })
      await expect(ui.main).toContainText('May not read')
      await ui.button('Grant role', 'ann').click()
      await ui.confirm()
      await expect(ui.main).toContainText(/May read: the role team.*May not write/)
      await expect(stage.run('put jobs/1 x --user ann:ann')).rejects.toThrow('permission denied')
      await ui.button('Grant permission').click()
      await page.getByRole('combobox', { name: 'Access' }).selectOption('write')
      await ui.confirm({ 'Key or prefix': 'jobs/1' })
      await expect(ui.main).toContainText('May write')
      await stage.run('put jobs/1 x --user ann:ann')
      await ui.button('Revoke write jobs/1*').click()
      await ui.confirm()
      await expect(ui.main).toContainText('May not write')
    })

    test('each recipe of role permit grants the same as the command that it shows', async ({ stage, ui }) => {
      await stage.users()
      await stage.open('access')
      await ui.logIn('root')
      const recipe = ui.dialog.getByRole('combobox', { name: 'Recipe' })
      const name = ui.dialog.getByRole('textbox', { name: 'Name' })
      const permissions = async (role: string) => JSON.parse(await stage.run(`role get ${role} -w json`)).perm

      await ui.button('Permit recipe', 'team').click()
      const labels = await recipe.getByRole('option').allTextContents()
      await name.fill('prod/')
      await ui.button('Permit').click()
      await expect(ui.dialog.getByRole('alert')).toContainText('end with a slash')
      await ui.button('Cancel').click()

      const shown = []
      for (const [index, label] of labels.entries()) {
        await ui.button('Permit recipe', 'team').click()
        await recipe.selectOption(label)
        await name.fill(`n${index}`)
        await ui.dialog.getByLabel('Key prefix').fill('p/')
        shown.push((await ui.dialog.innerText()).match(/role permit team (\S+ \S+) --key-prefix p\//)![1])
        await ui.confirm()
      }
      await expect(ui.main).toContainText('read p/services/n0/*')

      const options = shown.join(' ')
      const inHelp = (await stage.run('role permit --help')).match(/(?<=^ +)--[-a-z]+(?= <?NAME(SPACE|>?$))/gm)
      expect(new Set(options.match(/--\S+/g))).toEqual(new Set(inHelp))
      await stage.run('role add twin')
      await stage.run(`role permit twin --key-prefix p/ ${options}`)
      expect(await permissions('team')).toEqual([...(await permissions('twin'))])
    })
  })
}

test('members are added with the shown command, promoted, made leader and removed', async ({ stage, page, ui }) => {
  await stage.members(1, ['--strict-reconfig-check=false'])
  await stage.open('cluster')
  await ui.button('Add member').click()
  await ui.confirm({ Name: 'm2', 'Peer URL': stage.url(2, true) })
  const command = await page.getByText('folkmoot serve --name m2').innerText()
  const urls = `--listen-client-urls ${stage.url(2)} --advertise-client-urls ${stage.url(2)} --election-timeout 2500`
  stage.start(
    ['-c', `exec ${command.replace('folkmoot', FOLKMOOT).replace('0.0.0.0', stage.host)} ${urls}`],
    {},
    'bash',
  )
  for (const [button, name, role] of [
    ['Promote', 'm2', 'Follower'],
    ['Make leader', 'm2', 'Leader'],
    ['Make leader', 'm1', 'Leader'],
  ] as const) {
    await ui.button(button, name).click()
    await ui.confirm()
    await expect(ui.row(name)).toContainText(role)
  }
  await ui.button('Remove', 'm2').click()
  await ui.confirm({ 'Type m2': 'm2' })
  expect(await stage.run('member list')).not.toContain('m2')
})

test('an alarm is shown and disarmed, and the downloaded backup can be restored', async ({ stage, page, ui }) => {
  await stage.members()
  for (const key of 'abcdef') await stage.put(key, key.repeat(1e6))
  await fetch(`${stage.url(1)}/v3/maintenance/alarm`, {
    method: 'POST',
    body: '{"action":"ACTIVATE","alarm":"NOSPACE","memberID":"1"}',
  })
  await stage.open('cluster')
  await expect(ui.main).toContainText('NOSPACE')
  await ui.button('Disarm').click()
  await ui.confirm()
  expect(await stage.run('alarm list')).toBe('')
  const [download] = await Promise.all([page.waitForEvent('download'), ui.button('Download').click()])
  await stage.run('snapshot restore --data-dir restored', await download.path())
})

/** Returns the texts of the page that lie under a button of a table, or outside the width of the window. */
function coveredTexts() {
  const buttons = [...document.querySelectorAll('td button')].map((button) => button.getBoundingClientRect())
  const texts = []
  for (const cell of document.querySelectorAll('td:not(:has(button))')) {
    const { left, right, top, bottom } = cell.getBoundingClientRect()
    const isCovered = buttons.some(
      (one) => one.left < right && left < one.right && one.top < bottom && top < one.bottom,
    )
    if (isCovered || right > innerWidth) texts.push(cell.textContent)
  }
  return texts
}

test('root sees the expiry and the creator of each API token', async ({ stage, ui }) => {
  await stage.members()
  await stage.users()
  await stage.run('token create brief --role team --expires-in 1s')
  await stage.run('token create pipeline --role team --expires-in 60h')

  await stage.open('access')
  await ui.logIn('root')

  await expect(ui.main).toContainText(/brief\s*Expired.*pipeline\s*Expires in 2 d\s*not recorded\s*root/)
})

test('each page of the demo is accessible in both themes, and fits 400 pixels', async ({ stage, page, ui }) => {
  await stage.demo()
  await page.addInitScript(axe.source)
  const violations = async () => {
    const { violations } = await page.evaluate<axe.AxeResults>(
      "axe.run({ runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa'] })",
    )
    return violations.flatMap(({ id, nodes }) => nodes.map(({ html }) => `${id}: ${html}`))
  }
  async function check(name: string) {
    // Sizes depend on the fonts, so these two are installed for the test. DejaVu is wide, and Inter's lines are low.
    for (const [colorScheme, width, font] of [
      ['light', 400, 'DejaVu Sans'],
      ['dark', 1280, 'Inter'],
    ] as const) {
      await page.emulateMedia({ colorScheme })
      await page.setViewportSize({ width, height: 800 })
      await page.evaluate((font) => {
        document.documentElement.style.setProperty('--sans', font)
        document.documentElement.style.setProperty('--mono', 'DejaVu Sans Mono')
      }, font)
      // The charts adapt to a new width only during the next frame.
      await page.evaluate(() => new Promise((resolve) => requestAnimationFrame(() => requestAnimationFrame(resolve))))
      expect.soft(await violations(), `${name} ${colorScheme}`).toEqual([])
      expect.soft(await page.evaluate(() => document.documentElement.scrollWidth), name).toBe(width)
      if (width === 400 && !['search', 'dialog'].includes(name))
        expect.soft(await page.evaluate(coveredTexts), name).toEqual([])
    }
  }
  for (const [name, address, text] of DEMO_PAGES) {
    await stage.open(address)
    await page.getByText(text).first().waitFor()
    await check(name)
  }
  await page.keyboard.press('/')
  await page.keyboard.type('clus')
  await check('search')
  await page.keyboard.press('Enter')
  await ui.button('Remove', 'm2').click()
  await check('dialog')
  await ui.dialog.evaluate((dialog) => dialog.append(document.createElement('button')))
  expect(await violations(), 'the check finds a known fault').toEqual(['button-name: <button></button>'])
})
