/** The questions of a person on call: what is wrong, since when, and why. */

import type { Page } from '@playwright/test'
import { expect, FOLKMOOT, type Stage, test } from './stage'

const problem = (page: Page, text: string) =>
  page.getByRole('region', { name: 'Problems' }).getByRole('listitem').filter({ hasText: text })
const link = (page: Page, name: string) => page.getByRole('link', { name, exact: true })

/** Writes a queue with dead letters, as an SDK would leave it. */
async function deadLetters(stage: Stage, queue: string, ...values: string[]) {
  await stage.put(`.folkmoot/recipes/${queue}/queue`, '')
  const attempts = JSON.stringify({ due_ms: 1, count: 5, since_ms: 1, error: `mailbox full in ${queue}` })
  await stage.fill(values.length, (index) => [`${queue}/dead-attempts/id${index}`, attempts])
  await stage.fill(values.length, (index) => [`${queue}/dead/id${index}`, values[index]!])
}

for (const store of ['Folkmoot', 'etcd']) {
  test.describe(`on ${store}`, () => {
    test.beforeEach(async ({ stage }) => {
      await stage.members(1, [], store === 'etcd' ? (process.env.ETCD ?? 'etcd') : FOLKMOOT)
      if (store === 'etcd') await stage.standalone()
    })

    test('a failed job is a problem that can be dismissed, and goes after a good run', async ({ stage, page, ui }) => {
      // As `inspect` does, the overview always reports that etcd does not show its disks and backups.
      const isEtcd = store === 'etcd'
      const calm = isEtcd ? /^(?!.*(healthy|\d problem|No open problem)).*were not checked/s : 'healthy'
      await stage.open('overview')
      await expect(ui.main).toContainText(calm)
      stage.start(['every', '--ttl', '60', 'report', '0 0 1 1 *', '--', 'test', '-e', 'fixed'])
      await link(page, 'Jobs').click()
      await link(page, 'report').click()
      await expect(ui.main).toContainText(/Next tick\s*(\d+ \w+ )?\d\d:\d\d:00, in /)
      await ui.button('Run now').click()
      await ui.confirm()
      await expect(ui.row('Failed')).toContainText('ago')

      await link(page, 'Overview').click()
      await problem(page, 'Job failed').getByRole('button', { name: 'Dismiss' }).click()
      await ui.confirm()
      await expect(ui.main).toContainText(isEtcd ? calm : 'No open problem')
      await expect(ui.main).not.toContainText('healthy')
      await page.getByText('1 dismissed').click()
      await ui.button('Restore').click()
      await ui.confirm()
      await expect(ui.main).toContainText('1 problem')

      await link(page, 'report').click()
      stage.file('fixed', '')
      for (const button of ['Pause', 'Run now', 'Resume']) {
        await ui.button(button).click()
        await ui.confirm()
      }
      await expect(ui.row('Succeeded')).toBeVisible()
      await link(page, 'Overview').click()
      await expect(ui.main).toContainText('0 of 0')
      await expect(ui.main).toContainText(calm)
    })

    test('dead letters are retried and deleted, and a secret in one stays hidden', async ({ stage, page, ui }) => {
      await deadLetters(stage, 'mail', 'receipt', 'password=hunter2', 'third')
      await stage.open('overview')
      await link(page, 'mail').click()
      await expect(ui.row('id1')).toContainText(/value hidden.*mailbox full/s)
      await ui.button('Retry', 'receipt').click()
      await expect(ui.dialog).toContainText('folkmoot queue retry mail id0')
      await ui.confirm()
      await expect(ui.row('receipt')).toContainText('Ready')
      await ui.button('Delete these 2').click()
      await ui.confirm()
      await link(page, 'Queues').click()
      await expect(ui.row('mail').getByRole('cell')).toHaveText(['mail', '1', '0', '0', '0'])
    })

    test('a namespace has its state in a list, and its values in a table', async ({ stage, page, ui }) => {
      await stage.run('config set shop limits.yaml', 'burst: 5\nrps: 10')
      await stage.run('config set shop limits.yaml', 'burst: 5\nrps: 20', '--percent', '10', '-m', 'more traffic')
      await stage.open('services?service=shop')
      await expect(ui.main.getByRole('link', { name: 'Configuration' })).toHaveAttribute('href', /namespace=shop/)
      await stage.open('configuration')
      await expect(ui.row('shop')).toContainText(/Staged for 10%.*Release 2\s*more traffic/s)
      await link(page, 'Values').click()
      await expect(ui.row('limits.')).toContainText([/burst\s*5/, /rps\s*10/, /rps\s*20\s*staged/])
    })
  })
}

test('a crashed service keeps its row and its pages, and the timeline marks the crash', async ({ stage, page, ui }) => {
  await stage.members()
  await stage.run('config set shop rps 1')
  const instance = stage.start('registry register api 10.0.0.7:80 --id web-1 --ttl 60'.split(' '))
  await stage.open('services?service=api')
  await link(page, 'web-1').click()
  await expect(ui.main).toContainText('10.0.0.7:80')

  // The registration continues with a shorter lease, so that the test need not wait for a long one.
  const record = await stage.get('services/default/api/web-1')
  instance.kill('SIGKILL')
  const { ID: lease } = await stage.gateway('lease/grant', { TTL: 10 })
  await stage.fill(1, () => ['services/default/api/web-1', record], lease)
  await expect(ui.main).toContainText('not registered')
  await expect(ui.row('Bad:').filter({ hasText: 'web-1' }).first()).toBeVisible()

  await link(page, 'Services').click()
  // Several rows of the previous page match too, and an ambiguous locator fails at once.
  await expect(page.getByRole('heading', { level: 1 })).toHaveText('Services')
  await expect(ui.row('api')).toContainText('Service lost')
  await link(page, 'api').click()
  await expect(problem(page, 'Service lost')).toContainText('began')
  await problem(page, 'Service lost').getByRole('link', { name: 'Events' }).click()
  await expect(page).toHaveURL(/timeline\?subject=service%3Adefault\/api/)
  await expect(ui.row('Bad:').filter({ hasText: 'web-1' }).first()).toBeVisible()
  await expect(ui.row('shop')).toContainText('Release 1')
  await ui.button('With releases').click()
  await expect(ui.row('shop')).toHaveCount(0)
  await page.getByLabel('Subject').clear()
  await page.getByLabel('Period').selectOption('15m')
  await expect(page).toHaveURL(/timeline\?since=15m$/)
  await link(page, 'shop').click()
  await expect(ui.row('Release 1')).toBeVisible()
})

test('the timeline folds the runs of a job that ended alike, and links to all of them', async ({ stage, page, ui }) => {
  await stage.members()
  await stage.put('.folkmoot/recipes/report/job', '')
  const states = ['succeeded', 'failed', 'failed', 'failed', 'failed']
  for (const [index, state] of states.entries()) {
    const number = index + 1
    const error = state === 'failed' ? `error ${number}` : undefined
    const run = { schedule: '1h', number, tick_ms: number, attempt: 1, runner: 'a', state, error, started_ms: number }
    await stage.put('report/last', JSON.stringify(run))
  }
  await stage.open('timeline')
  await expect(ui.row('A run of')).toHaveText([/error 5/, /error 2/, /succeeded/])
  await link(page, '2 more like this').click()
  await expect(ui.row('A run of')).toHaveCount(states.length)
})

test('a crash loop is one line of the timeline, which can show only failures', async ({ stage, page, ui }) => {
  await stage.members()
  await stage.run('config set shop rps 1')
  for (let round = 0; round < 4; round++) {
    await expect(stage.run('registry register api 127.0.0.1:9 --ttl 60 -- sh -c', 'sleep 1; exit 3')).rejects.toThrow()
  }

  await stage.open('timeline')
  await expect(ui.row('Bad:')).toHaveText([/Crash loop\s*4 crashes since/])
  await expect(ui.row('shop')).toBeVisible()

  await ui.button('Failures only').click()
  await page.reload()
  await expect(ui.row('Crash loop')).toBeVisible()
  await expect(page.locator('tbody tr')).toHaveCount(1)

  await page.getByRole('link', { name: '4 crashes' }).click()
  await expect(ui.row('ended while it was DOWN')).toHaveCount(4)
})

test('a host is not a service, and its dead agent is one problem', async ({ stage, page, ui }) => {
  await stage.members()
  const http = `${stage.host}:7500`
  const listeners = `--http-listen ${http} --dns-listen off --xds-listen off`
  const agent = stage.start(`agent --node n1 --advertise-address 10.0.0.7 --ttl 10 ${listeners}`.split(' '))
  await stage.open('hosts')
  await expect(ui.row('n1')).toContainText(/Up.*Running\s*10.0.0.7/s)
  for (const Name of ['api', 'web']) {
    await page.request.put(`http://${http}/v1/agent/service/register`, {
      data: { Name, Port: 80 },
      failOnStatusCode: true,
    })
  }
  await link(page, 'Services').click()
  await expect(ui.row('default')).toHaveText([/api/, /web/])

  agent.kill('SIGKILL')
  await expect(ui.row('default')).toHaveText([/api.*Service lost/s, /web.*Service lost/s])
  await link(page, 'Overview').click()
  await expect(problem(page, 'began')).toHaveText([/n1\s*Host down.*Affected:\s*api.*web/s])
  await expect(ui.tile('Services available')).toContainText('0 of 2')
  await expect(ui.tile('Services available')).toContainClass('bad')
  await link(page, 'n1').click()
  await expect(ui.row('n1')).toContainText(/Down.*Gone/s)
  await ui.row('n1').getByRole('link', { name: 'Events' }).click()
  await expect(ui.row('Bad:')).toHaveText([/n1/])
})

test('skipped ticks appear among the runs of a job', async ({ stage, page, ui }) => {
  await stage.members()
  await stage.run('problems threshold job-skips-ticks 1s')
  stage.start('every --ttl 60 slow 1s -- sleep 3'.split(' '))

  await stage.open('jobs')
  await expect(ui.row('slow')).toContainText(/\d+ ticks? skipped/)
  await ui.row('slow').getByRole('link').click()
  await expect(page.locator('tbody')).toContainText(/Succeeded.*\d+ ticks? skipped.*Succeeded/s)
  await expect(problem(page, 'Job skips ticks')).toContainText('began')
})

test('a stalled leader is marked, although it renews its lease', async ({ stage, page, ui }) => {
  await stage.members()
  stage.start('elect --ttl 60 scheduler ann'.split(' '))
  const record = '.folkmoot/recipes/scheduler/election'
  await expect.poll(() => stage.run(`get ${record}`)).toContain(record)

  await stage.run(`put --ignore-lease ${record}`, `stalled ${Date.now()}`)

  await stage.open('coordination')
  await expect(ui.row('scheduler')).toContainText(/ann\s*Leader stalled/)
  await expect(problem(page, 'Leader stalled')).toContainText('began')
})

test('the overview shows the free disk space, and marks a disk that fills up', async ({ stage, page, ui }) => {
  await stage.members()
  await stage.open('overview')
  await expect(ui.tile('Database')).toContainText(/\d [MGT]B free on disk/)

  // A member that responds late has no status.
  let cluster: any
  await expect.poll(async () => (cluster = await stage.call('cluster/status')).members?.[0].status).toBeTruthy()
  const { status } = cluster.members[0]
  await page.route('**/cluster/status', (route) => route.fulfill({ json: cluster }))
  status.disk_free_bytes = status.disk_reserved_bytes + 1
  await expect(ui.tile('Database')).toContainClass('warn')
  status.disk_free_bytes = 0
  await expect(ui.tile('Database')).toContainClass('bad')
  await expect(ui.tile('Database')).toContainText('0 B free on disk')
})

test('a dismissed problem does not make the overview calm while a member is down', async ({ stage, ui }) => {
  const members = await stage.members(3)
  await deadLetters(stage, 'mail', 'receipt')
  await stage.run('problems dismiss queue:mail queue-dead-letters')
  await stage.open('overview')
  await expect(ui.main).toContainText('No open problem')

  for (const up of [2, 1]) {
    members[up]!.kill('SIGKILL')
    await expect(ui.tile('Members up')).toContainText(`${up} of 3`)
    expect(await ui.main.innerText()).not.toContain('No open problem')
  }
})

test('the overview does not say healthy while it cannot read the problems', async ({ stage, page, ui }) => {
  await stage.members()
  await stage.open('overview')
  await expect(ui.main).toContainText('healthy')
  await page.route('**/problems/list', (route) => route.abort())
  await expect(ui.main).toContainText('could not be read')
  await expect(ui.main).not.toContainText('healthy')
})

test('a group of shards is one row, also with more partitions than a list has rows', async ({ stage, page, ui }) => {
  await stage.members()
  const { ID: lease } = await stage.gateway('lease/grant', { TTL: 600 })
  await stage.run(`put orders/members/${BigInt(lease).toString(16)} 600 --lease ${BigInt(lease).toString(16)}`)
  await stage.fill(600, (index) => [`orders/partitions/${index}`, 'worker-1'], lease)
  await stage.open('coordination')
  await expect(ui.row('orders')).toHaveText([/600 partitions owned:\s*600 by worker-1/])
  await link(page, 'orders').click()
  await expect(ui.button('Break', 'orders/99')).toBeVisible()
})

test('a user with permissions for one job and one queue can use their pages', async ({ stage, page, ui }) => {
  await stage.members()
  await deadLetters(stage, 'mail', 'receipt')
  await stage.users()
  await stage.run('role permit team --job report --queue mail')
  stage.start(['every', '--ttl', '60', 'report', '0 0 1 1 *', '--', 'false'])
  await stage.open('jobs')
  await ui.logIn('kim')
  await link(page, 'report').click()
  await ui.button('Run now').click()
  await ui.confirm()
  await expect(ui.row('Failed')).toContainText('ago')

  await link(page, 'Overview').click()
  await problem(page, 'Job failed').getByRole('button', { name: 'Dismiss' }).click()
  await ui.confirm()
  await expect(ui.main).toContainText('1 dismissed')
  await expect(ui.main).toContainText('1 problem')
  await link(page, 'Queues').click()
  await page.getByRole('region', { name: 'Queues' }).getByRole('link', { name: 'mail' }).click()
  await ui.button('Retry', 'receipt').click()
  await ui.confirm()
  await expect(ui.row('receipt')).toContainText('Ready')
  await link(page, 'Timeline').click()
  await expect(ui.row('Bad:').filter({ hasText: 'report' })).toBeVisible()
})

test('a user sees only the problems, events and queues of readable keys', async ({ stage, page, ui }) => {
  await stage.members()
  for (const name of ['ours', 'theirs']) {
    await deadLetters(stage, name, 'hello')
    await stage.run(`config set ${name} rps 1`)
  }
  await stage.users(...['.folkmoot/recipes/', 'ours/', 'config/ours/'].map((prefix) => `read ${prefix} --prefix`))
  await stage.open('overview')
  await ui.logIn('kim')
  for (const address of ['overview', 'timeline', 'queues', 'configuration']) {
    await page.goto('about:blank')
    await stage.open(address)
    await expect(link(page, 'ours').first()).toBeVisible()
    await expect(ui.main).not.toContainText('theirs')
    await expect(ui.button('Dismiss')).toHaveCount(0)
  }
  // The ranges that a browser sends grant nothing.
  for (const name of ['problems/list', 'events/list', 'queues/get']) {
    const response = await stage.call(name, { prefix: '', seconds: 3600, name: 'theirs', readable: null })
    expect(JSON.stringify(response), name).not.toMatch(/full in theirs|hello|queue-dead-letters.{0,50}theirs/)
  }
})
