/** The page of an instance, and the command that shows the same. */

import { expect, FOLKMOOT, type Stage, test } from './stage'

const startAs = (stage: Stage, id: string, line: string) => stage.start(line.split(' '), { FOLKMOOT_INSTANCE_ID: id })
const show = async (stage: Stage, ...words: string[]) => JSON.parse(await stage.run('instance show -w json', ...words))

for (const store of ['Folkmoot', 'etcd']) {
  test(`one page and one command show what an instance does, on ${store}`, async ({ stage, page, ui }) => {
    await stage.members(1, [], store === 'etcd' ? (process.env.ETCD ?? 'etcd') : FOLKMOOT)
    if (store === 'etcd') await stage.standalone()
    await stage.run('config set shop rps 10')
    const start = (line: string) => startAs(stage, 'web-1', line)
    const workers = [1, 2].map(() => start('registry register --ttl 60 catalog h:80'))
    start('registry register --ttl 60 admin h:81 --id backoffice')
    // This value looks like a process of the other instance.
    const leader = start('elect --ttl 60 indexer web-10:80')
    start('lock --ttl 60 migration')
    start('every --ttl 60 report 1s -- sleep 600')
    start('config exec shop --prefix APP_ -- sleep 600')
    startAs(stage, 'web-10', 'lock --ttl 60 unrelated')

    for (const [address, row] of [
      ['coordination', 'unrelated'],
      ['coordination', 'indexer'],
      ['jobs?job=report', 'Running'],
      ['configuration?namespace=shop&tab=readers', 'Current'],
    ] as const) {
      await stage.open(address)
      await ui.row(row).getByRole('link', { name: /^web-/ }).click()
      await expect(page.getByRole('heading', { level: 1 })).toHaveText(row === 'unrelated' ? /web-10$/ : /web-1$/)
    }

    for (const { pid } of workers) await expect(ui.row('catalog')).toContainText(`PID ${pid}`)
    await expect(ui.row('admin')).toContainText('backoffice')
    await expect(ui.row('indexer')).toContainText(new RegExp(`election\\s*${leader.pid}`))
    await expect(ui.row('migration')).toContainText('lock')
    await expect(ui.row('report')).toContainText('job')
    await expect(ui.row('shop')).toContainText('release 1')
    await expect(ui.main).not.toContainText(/unrelated|may be missing/)

    expect(await show(stage, 'web-1')).toEqual(await stage.call('instances/get', { id: 'web-1' }))
    expect(await show(stage, 'web-10:42')).toMatchObject({ holdings: [{ name: 'unrelated' }], readers: [] })
    expect(await stage.run('instance show web-1')).toMatch(/h:80 .* UP.*indexer +election.*shop +\d+ +1 +current/s)
    await expect(stage.run('instance show web')).rejects.toThrow('instance not found')
  })
}

test('the view of an instance says what a limit or a permission has left out', async ({ stage, ui }) => {
  await stage.members()
  await stage.fill(101, (index) => [`services/default/s${index}/web-1`, '{"Addr":"h:1"}'])
  const cut = await show(stage, 'web-1')
  expect(cut.registrations).toHaveLength(100)
  expect(cut.gaps).toEqual(['Registrations may be missing: there are more than 100'])

  await stage.users('read services/default/s7/ --prefix')
  await stage.open('instance?id=web-1')
  await ui.logIn('kim')

  const gap = 'Only the keys that you may read were searched.'
  await expect(ui.row('h:1')).toHaveText([/s7/])
  await expect(ui.main).toContainText(gap)
  expect(await show(stage, 'web-1', '--user=kim:kim')).toMatchObject({ registrations: [{ id: 'web-1' }], gaps: [gap] })
})

test('a generated id leads to its registration, and back', async ({ stage, page }) => {
  await stage.members()
  const wrapper = { FOLKMOOT_DEFAULT_INSTANCE_ID: 'vm-1' }
  stage.start('registry register web h:80'.split(' '), wrapper)
  stage.start('registry register web h:81 -- false'.split(' '), wrapper)
  stage.start('lock --ttl 60 import'.split(' '), wrapper)

  await expect(async () => expect((await show(stage, 'vm-1-80')).holdings).toHaveLength(1)).toPass()
  await stage.open('instance?id=vm-1')
  await expect(page.getByRole('region', { name: 'Events' })).toContainText('vm-1-81')
})

test('a problem names its instance, and links to it', async ({ stage, page, ui }) => {
  await stage.members()
  await stage.run('problems threshold election-without-candidate 0s')
  startAs(stage, 'web-1', 'elect --ttl 60 indexer h:80 --once -- false')
  startAs(stage, 'web-2', 'every --ttl 60 report 1s -- false')

  await stage.open('overview')
  await expect(ui.main).toContainText(/last leader web-1:\d+ failed/)
  await expect(ui.main).toContainText(/on web-2:\d+ failed/)
  await page.getByRole('link', { name: 'Instance web-2' }).click()

  await expect(page.getByRole('region', { name: 'Events' })).toContainText('report')
  await expect(ui.main).not.toContainText('indexer')
})
