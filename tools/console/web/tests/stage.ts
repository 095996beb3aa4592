/** Real processes for a test, and the steps that many tests share. */

import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { resolve } from 'node:path'
import { promisify } from 'node:util'
import { test as base, expect, type Page } from '@playwright/test'

export { expect }
export const FOLKMOOT = process.env.FOLKMOOT ?? resolve('../../../target/debug/folkmoot')

type Bytes = string | Buffer
const base64 = (bytes: Bytes) => Buffer.from(bytes).toString('base64')
let stages = 0

export class Stage {
  /** With a loopback address of its own, a test can use fixed ports. */
  readonly host = `127.${1 + ((process.pid >> 8) % 250)}.${process.pid % 256}.${1 + (stages++ % 250)}`
  readonly folder = mkdtempSync(`${tmpdir()}/folkmoot-console-`)
  readonly env: NodeJS.ProcessEnv = {
    PATH: process.env.PATH,
    FOLKMOOT_ENDPOINTS: this.url(1),
    FOLKMOOT_COMMAND_TIMEOUT: '60s',
  }
  /** The origin of the console under test. */
  origin = this.url(1)
  /** The hosts that the browser may call. */
  readonly hosts = new Set([this.host])
  readonly cleanups: (() => void)[] = []
  private readonly children: ChildProcess[] = []

  constructor(private readonly page: Page) {}

  url(member: number, isPeer = false) {
    return `http://${this.host}:${7279 + 100 * member + Number(isPeer)}`
  }

  start(words: string[], env = {}, program = FOLKMOOT) {
    const child = Object.assign(spawn(program, words, { cwd: this.folder, env: { ...this.env, ...env } }), {
      output: '',
    })
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (data) => (child.output += data))
    this.children.push(child)
    return child
  }

  /** Runs `folkmoot`. The words of `line` are split at spaces, and `more` are not. */
  async run(line: string, ...more: string[]) {
    return (
      await promisify(execFile)(FOLKMOOT, [...line.split(' '), ...more], { cwd: this.folder, env: this.env })
    ).stdout.trim()
  }

  file(name: string, content: Bytes) {
    writeFileSync(`${this.folder}/${name}`, content)
    return name
  }

  async members(count = 1, flags: string[] = [], program = FOLKMOOT, scheme = 'http') {
    const numbers = Array.from({ length: count }, (_, index) => index + 1)
    const cluster = numbers.map((number) => `m${number}=${this.url(number, true)}`).join()
    const members = numbers.map((number) => {
      const [url, peer] = [this.url(number).replace('http', scheme), this.url(number, true)]
      const own = `--name m${number} --initial-cluster ${cluster} --election-timeout 2500 --bcrypt-cost 4`
      const urls = `--listen-client-urls ${url} --advertise-client-urls ${url} --listen-peer-urls ${peer} --initial-advertise-peer-urls ${peer}`
      return this.start([...`${own} ${urls}`.split(' '), ...flags], {}, program)
    })
    await expect
      .poll(() =>
        this.run('endpoint health --cluster').then(
          () => '',
          (error) => error + members[0]!.output,
        ),
      )
      .toBe('')
    return members
  }

  /** Starts `folkmoot console`, and directs the test to it. */
  async standalone(...flags: string[]) {
    const child = this.start(['console', '--listen', `${this.host}:0`, ...flags], { FOLKMOOT_USER: undefined })
    await expect.poll(() => child.output).toContain('/console/')
    this.origin = child.output.match(/https?:\/\/[^/]+/)![0]
  }

  async demo() {
    const child = this.start([resolve('../../../scripts/demo'), FOLKMOOT, '--host', this.host], {}, 'python3')
    // A traceback is no sign of failure: the demo also prints one when a health check hangs up early.
    await expect.poll(() => child.output.includes('Ctrl-C') || child.exitCode !== null, { timeout: 300_000 }).toBe(true)
    expect(child.output).toContain(`${this.origin}/console/`)
  }

  /** Enables authentication. Each user's password is its name, and `grants` are those of the user `kim`. */
  async users(...grants: string[]) {
    const lines = ['user add root:root', 'user add kim:kim', 'role add team', 'user grant-role kim team']
    for (const line of [...lines, ...grants.map((grant) => `role grant-permission team ${grant}`), 'auth enable'])
      await this.run(line)
    this.env.FOLKMOOT_USER = 'root:root'
  }

  async gateway(path: string, body: object) {
    const response = await fetch(`${this.url(1)}/v3/${path}`, { method: 'POST', body: JSON.stringify(body) })
    if (!response.ok) throw new Error(await response.text())
    return response.json()
  }

  async put(key: Bytes, value: Bytes) {
    await this.fill(1, () => [key, value])
  }

  async fill(count: number, pair: (index: number) => [Bytes, Bytes], lease = '0') {
    for (let from = 0; from < count; from += 125) {
      const pairs = Array.from({ length: Math.min(125, count - from) }, (_, index) => pair(from + index))
      await this.gateway('kv/txn', {
        success: pairs.map(([key, value]) => ({ request_put: { key: base64(key), value: base64(value), lease } })),
      })
    }
  }

  async get(key: Bytes) {
    return Buffer.from((await this.gateway('kv/range', { key: base64(key) })).kvs?.[0].value ?? '', 'base64')
  }

  /** Calls the backend with the page's cookie, as a script could. */
  async call(name: string, data: object = {}, headers = {}) {
    const response = await this.page.request.post(`${this.origin}/console/api/${name}`, {
      data,
      headers: { origin: this.origin, ...headers },
    })
    return response.json().catch(() => ({ code: response.status() }))
  }

  async open(address: string) {
    await this.page.goto(`${this.origin}/console/#/${address}`)
  }

  async stop() {
    for (const child of this.children) {
      // A child may exit by itself while an earlier one is being stopped.
      if (child.exitCode !== null || child.signalCode !== null) continue
      child.kill(child.spawnfile === 'python3' ? 'SIGTERM' : 'SIGKILL')
      await once(child, 'exit')
    }
    for (const cleanup of this.cleanups) cleanup()
    rmSync(this.folder, { recursive: true, force: true })
  }
}

function steps(page: Page) {
  const dialog = page.getByRole('dialog').last()
  const row = (text: string) => page.getByRole('row').filter({ hasText: text })
  const button = (name: string, rowText?: string) =>
    (rowText ? row(rowText) : page).getByRole('button', { name, exact: true })
  return {
    main: page.getByRole('main'),
    editor: page.locator('.cm-content'),
    dialog,
    row,
    button,
    tile: (title: string) => page.locator('dl > div').filter({ has: page.getByText(title, { exact: true }) }),
    /** Fills and submits the dialog, and waits until it has succeeded. */
    async confirm(fields: Record<string, string> = {}) {
      const named = page.getByRole('dialog', { name: (await dialog.getAttribute('aria-label'))!, exact: true })
      for (const [label, value] of Object.entries(fields)) await named.getByLabel(label).fill(value)
      await named.locator('.primary').click()
      await expect.poll(() => named.allTextContents()).toEqual([])
    },
    async logIn(user: string) {
      await page.getByRole('dialog', { name: 'Log in' }).waitFor()
      await this.confirm({ User: user, Password: user })
    },
    async type(text: string) {
      await this.editor.press('ControlOrMeta+a')
      await this.editor.press('Delete')
      await page.keyboard.insertText(text)
    },
  }
}

/** Each test also fails on an exception in the page, a violation of the policy, or a request to another host. */
export const test = base.extend<{ stage: Stage; ui: ReturnType<typeof steps> }>({
  ui: ({ page }, use) => use(steps(page)),
  async stage({ page }, use) {
    const [stage, faults] = [new Stage(page), [] as string[]]
    page.on('pageerror', (error) => faults.push(String(error.stack)))
    page.on('console', (message) => /Content.Security.Policy/.test(message.text()) && faults.push(message.text()))
    page.on('request', (request) => !stage.hosts.has(new URL(request.url()).hostname) && faults.push(request.url()))
    await use(stage)
    await stage.stop()
    expect(faults).toEqual([])
  },
})

/** The pages of the demo: name, address, and a text that shows that the data has arrived. */
export const DEMO_PAGES = [
  ['overview', 'overview', '127.0.1.11'],
  ['timeline', 'timeline', 'status 503'],
  ['services', 'services', 'storefront'],
  ['service', 'services?service=payments', 'Events of the last hour'],
  ['map', 'map', 'fraud-check'],
  ['instance', 'services?service=payments&instance=payments-1@demo', 'Events of the last'],
  ['activity', 'instance?id=checkout-1', 'Current'],
  ['hosts', 'hosts', 'Running'],
  ['namespaces', 'configuration', 'Release 14'],
  ['values', 'configuration?namespace=checkout&tab=values', 'limits.burst'],
  ['items', 'configuration?namespace=checkout&item=limits.yaml', 'burst'],
  ['releases', 'configuration?namespace=checkout&tab=releases', 'rps: 250'],
  ['readers', 'configuration?namespace=checkout&tab=readers', 'checkout-4'],
  ['jobs', 'jobs', 'backup'],
  ['job', 'jobs?job=invoices', 'Succeeded'],
  ['queues', 'queues', 'Retrying'],
  ['queue', 'queues?queue=mail', 'receipt'],
  ['coordination', 'coordination', 'locks/inventory'],
  ['keys', 'keys?key=flags/new-search', 'team-search'],
  ['access', 'access?user=checkout&key=config/checkout/head', 'May not write'],
  ['cluster', 'cluster', 'No alarm'],
  ['empty', 'services?service=billing', 'No instances'],
] as const
