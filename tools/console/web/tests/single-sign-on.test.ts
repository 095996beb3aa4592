import { once } from 'node:events'
import { chmodSync, existsSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import type { RequestListener, ServerResponse } from 'node:http'
import { connect } from 'node:net'
import type { Page } from '@playwright/test'
import { Issuer, proxy } from './issuer'
import { expect, type Stage, test } from './stage'

test.use({ ignoreHTTPSErrors: true })

/** The limits of a console for its requests to one issuer. */
const PERMITS_PER_ADDRESS = 8
const TURN_MS_MIN = 250
const REFRESHES_MAX = 64

/** Starts a member that trusts two issuers. At both, `ada` may use the keys below `team/` and `config/`. */
async function cluster(stage: Stage, address = stage.origin) {
  const staff = new Issuer('staff')
  const guests = new Issuer('guests', 'not confidential')
  const issuers = [await staff.start(stage, [address]), await guests.start(stage, [address])]
  const [member] = await stage.members(1, ['--issuers-file', stage.file('issuers.yaml', JSON.stringify({ issuers }))])
  await stage.put('team/a', 'one')
  await stage.users('readwrite team/ --prefix', 'readwrite config/ --prefix')
  return { staff, guests, member: member! }
}

async function cookies(page: Page, stage: Stage) {
  return (await page.context().cookies()).filter(({ domain }) => domain === stage.host)
}

/** Returns the browser's cookies as a header for the member's own port. */
async function copyCookies(page: Page, stage: Stage) {
  const { port } = new URL(stage.url(1))
  return (await cookies(page, stage)).map(({ name, value }) => `${name.replace(/\d+$/, port)}=${value}`).join('; ')
}

function renewalKey(page: Page): Promise<string | undefined> {
  return page.evaluate(() => localStorage[`renewal ${location.pathname}`])
}

/** Calls the backend with exactly this cookie, and returns the result and the first cookie that it sets. */
async function call(stage: Stage, name: string, data: object, cookie = '', origin = stage.url(1)) {
  const options = { method: 'POST', body: JSON.stringify(data), headers: { origin, cookie } }
  const response = await fetch(`${stage.url(1)}/console/api/${name}`, options)
  return { ok: response.ok, text: await response.text(), cookie: response.headers.getSetCookie()[0]?.split(';')[0] }
}

test('a login at an issuer passes a balancer with TLS, and a logout ends it', async ({ stage, page, ui }) => {
  let standalone = ''
  const address = await proxy(stage, (path) => (path.endsWith('login-finish') ? standalone : stage.url(1)))
  const { staff } = await cluster(stage, address)
  await stage.standalone()
  standalone = stage.origin
  stage.origin = address

  await stage.open('keys?key=team/a')
  await ui.button('Continue with staff').click()
  await ui.button('cancel').click()
  await expect(ui.dialog).toContainText('access_denied')
  await ui.button('Continue with guests').click()
  await ui.button('stranger').click()
  await expect(ui.dialog).toContainText('rule')
  await ui.button('Continue with staff').click()
  await ui.button('ada').click()
  await expect(ui.editor).toHaveText('one')
  await expect(page.getByRole('banner')).toContainText('staff:ada')
  expect(page.url()).toBe(`${address}/console/#/keys?key=team/a`)

  const kept = await cookies(page, stage)
  const attributes = { httpOnly: true, secure: true, sameSite: 'Strict', path: '/store/console/api' }
  expect(kept).toMatchObject([attributes, attributes])
  const { id_token, refresh_token } = staff.grants[0]!
  const contents = kept.map(({ value }) => Buffer.from(value, 'base64url')).join()
  for (const token of [id_token, refresh_token!]) expect(contents).not.toContain(token)
  const copy = await copyCookies(page, stage)
  expect((await call(stage, 'access/session', {}, copy)).text).toContain('staff:ada')
  // The login dialog can appear while the logout is still in progress. Only the reload marks its end.
  await Promise.all([page.waitForEvent('load'), ui.button('Log out').click()])
  await ui.button('Continue with staff').waitFor()
  expect((await call(stage, 'access/session', {}, copy)).text).toContain('AUTH_FAILED')
  expect(await cookies(page, stage)).toEqual([])
  expect(await renewalKey(page)).toBeUndefined()
  expect(await staff.provider.RefreshToken.find(refresh_token!)).toBeUndefined()
})

test('a login at an issuer returns to the environment of its page', async ({ stage, page, ui }) => {
  await cluster(stage)
  const address = `${stage.origin}/console/?environment=prod#/keys`
  await page.goto(address)
  await ui.button('Continue with staff').click()
  await ui.button('ada').click()

  await expect(page.getByRole('combobox', { name: 'Environment' })).toHaveValue('prod')
  expect(page.url()).toBe(address)
})

test('an edit survives a new login at the issuer @nightly', async ({ stage, page, ui }) => {
  await cluster(stage)
  await stage.open('keys?key=team/a')
  await ui.button('Continue with staff').click()
  await ui.button('ada').click()
  await ui.button('Edit').click()
  await ui.type('two')

  await stage.call('logout')
  await expect(ui.dialog).toContainText('Your login has expired')
  await ui.button('Continue with staff').click()
  await expect(page.getByRole('dialog')).toHaveCount(0)
  await expect(ui.editor).toHaveText('two')
  await expect.poll(() => page.context().pages().length).toBe(1)
})

async function logInConsole(stage: Stage, page: Page, issuer = 'staff') {
  await stage.open('keys?key=team/a')
  for (const name of [`Continue with ${issuer}`, 'ada']) await page.getByRole('button', { name }).click()
  await expect(page.locator('.cm-content')).toHaveText('one')
}

/** Takes the store's token from the browser, as an expiry would, and changes the key so that each tab makes a call. */
async function expireConsole(stage: Stage, page: Page, value: string) {
  await page.context().clearCookies({ name: /^folkmoot-\d+$/ })
  await stage.run('put team/a', value)
}

/** Holds back the issuer's requests. `release` lets them pass. */
function pause(issuer: Issuer) {
  const held: Parameters<RequestListener>[] = []
  issuer.fault = (...exchange) => held.push(exchange)
  return {
    reached: () => expect.poll(() => held.length).toBeGreaterThan(0),
    release() {
      issuer.fault = undefined
      for (const exchange of held) void issuer.provider.callback()(...exchange)
    },
  }
}

test('tabs renew one login through an outage and a restart, until the logout', async ({ stage, page, ui }) => {
  // Renewals alternate between two consoles, so only the browser can keep the tabs from using a token twice.
  let standalone = ''
  let renewals = 0
  const address = await proxy(stage, (path) => (path.endsWith('renew') && renewals++ % 2 ? standalone : stage.url(1)))
  const { staff, member } = await cluster(stage, address)
  await stage.standalone()
  standalone = stage.origin
  stage.origin = address

  await logInConsole(stage, page)
  const tabs = [page, await page.context().newPage(), await page.context().newPage()]
  for (const tab of tabs.slice(1)) await tab.goto(page.url())
  const allShow = async (value: string) => {
    for (const tab of tabs) {
      await expect(tab.locator('.cm-content')).toHaveText(value)
      await expect(tab.getByRole('dialog')).toHaveCount(0)
    }
  }
  const waitingTabs = () => page.evaluate(async () => (await navigator.locks.query()).pending!.length)
  await allShow('one')

  // All tabs need a renewal at once.
  let paused = pause(staff)
  await expireConsole(stage, page, 'two')
  await expect.poll(waitingTabs).toBe(tabs.length - 1)
  paused.release()
  await allShow('two')
  expect(staff.grants.length).toBe(2)

  // The login expires during an outage, and the member restarts before the issuer is back.
  staff.fault = (_, response) => response.writeHead(503).end()
  await expireConsole(stage, page, 'three')
  await expect(ui.dialog).toContainText(/renew your login since .*503/)
  member.kill('SIGKILL')
  await once(member, 'exit')
  stage.start(member.spawnargs.slice(1))
  staff.fault = undefined
  await allShow('three')

  // A renewal in progress doesn't undo a logout.
  paused = pause(staff)
  await expireConsole(stage, page, 'four')
  await paused.reached()
  const reloaded = page.waitForEvent('load')
  await ui.button('Log out').click()
  paused.release()
  await reloaded
  await stage.run('put team/a five')
  for (const tab of tabs) await tab.getByRole('button', { name: 'Continue with staff' }).waitFor()
  expect(await cookies(page, stage)).toEqual([])
  expect(await staff.provider.RefreshToken.find(staff.grants.at(-1)!.refresh_token!)).toBeUndefined()
  expect(staff.invalidGrants).toBe(0)
})

test('a renewal survives lost responses, needs its key, and ends with any logout', async ({ stage, page, ui }) => {
  const { guests } = await cluster(stage)
  await logInConsole(stage, page, 'guests')

  // The page is reloaded while the issuer has the refresh token.
  const paused = pause(guests)
  await expireConsole(stage, page, 'two')
  await paused.reached()
  await page.reload()
  await page.waitForFunction(() =>
    performance.getEntriesByType('resource').some(({ name }) => name.endsWith('session')),
  )
  paused.release()
  await expect(ui.editor).toHaveText('two')

  // The browser misses a response, and that response is a failure with a new refresh token.
  const key = (await renewalKey(page))!
  const grant = (await copyCookies(page, stage)).match(/folkmoot-renewal[^;]+/)![0]
  guests.provider.once('grant.success', (context) => Object.assign(context.body!, { id_token: undefined }))
  expect((await call(stage, 'login-renew', { key }, grant)).text).toContain('no ID token')
  await expireConsole(stage, page, 'three')
  await expect(ui.editor).toHaveText('three')
  expect([guests.grants.length, guests.invalidGrants]).toEqual([4, 0])

  const nothing = { ok: true, text: 'null', cookie: undefined }
  for (const other of variants(key, 8)) expect(await call(stage, 'login-renew', { key: other }, grant)).toEqual(nothing)
  for (const other of variants(grant, 16))
    expect(await call(stage, 'login-renew', { key }, other ?? '')).toEqual(nothing)

  // A logout elsewhere can't revoke this browser's refresh token.
  expect((await call(stage, 'logout', {}, await copyCookies(page, stage))).ok).toBe(true)
  await stage.run('put team/a four')
  await expect(ui.dialog).toContainText('you have been logged out')
  expect(await copyCookies(page, stage)).not.toContain('renewal')
})

test('a page renews ahead of each expiry, and says why it cannot @nightly', async ({ stage, page, ui }) => {
  const { staff } = await cluster(stage)
  staff.idTokenSeconds = 16
  await logInConsole(stage, page)
  await ui.button('Edit').click()
  await ui.type('draft')
  // Only the login dialog makes this call.
  let dialogs = 0
  page.on('request', (request) => request.url().endsWith('api/issuers') && dialogs++)

  await expect.poll(() => staff.grants.length).toBeGreaterThan(2)
  staff.fault = (_, response) => response.writeHead(503).end()
  await expect(ui.main).toContainText(/renew your login since .*503/)
  staff.fault = undefined
  await expect.poll(() => staff.grants.length).toBeGreaterThan(4)
  await expect(ui.main).not.toContainText('renew')
  expect([dialogs, staff.invalidGrants]).toEqual([0, 0])

  await (await staff.provider.RefreshToken.find(staff.grants.at(-1)!.refresh_token!))!.destroy()
  await expect(ui.main).toContainText(/can’t be renewed.*invalid_grant/)
  await expect(ui.dialog).toContainText(/can’t be renewed.*invalid_grant/)
  await expect(ui.editor).toHaveText('draft')
  expect(staff.invalidGrants).toBe(1)
})

test('a password or a logout ends a renewal that waits for the issuer @nightly', async ({ stage, page, ui }) => {
  const { staff, guests } = await cluster(stage)
  const expireInOutage = async (issuer: Issuer) => {
    await logInConsole(stage, page, issuer.name)
    issuer.fault = (_, response) => response.writeHead(503).end()
    await expireConsole(stage, page, 'one')
    await expect(ui.dialog).toContainText('retrying')
  }

  await expireInOutage(staff)
  await ui.dialog.getByRole('button', { name: 'Log out' }).click()
  await expect(ui.dialog).toContainText('not revoked')
  expect(await cookies(page, stage)).toEqual([])

  await expireInOutage(guests)
  for (const label of ['User', 'Password']) await ui.dialog.getByLabel(label).fill('root')
  await ui.button('Log in').click()
  await expect(page.getByRole('banner')).toContainText('root')
  expect(await copyCookies(page, stage)).not.toContain('renewal')
})

test('a flood of failing renewals does not evict a response that a browser has missed @nightly', async ({
  stage,
  page,
}) => {
  const { staff } = await cluster(stage)
  const logIn = async () => {
    await logInConsole(stage, page)
    const key = await renewalKey(page)
    const grant = (await copyCookies(page, stage)).match(/folkmoot-renewal[^;]+/)![0]
    await page.goto('about:blank')
    await page.context().clearCookies()
    return (cookie = grant) => call(stage, 'login-renew', { key }, cookie)
  }
  const renewVictim = await logIn()
  const renewOther = await logIn()
  expect((await renewVictim()).ok).toBe(true)

  staff.fault = (_, response) => response.writeHead(503).end()
  let cookie: string | undefined
  for (let count = 0; count <= REFRESHES_MAX; count++) cookie = (await renewOther(cookie)).cookie

  expect(await renewVictim()).toMatchObject({ ok: true })
})

test('a refresh token fits into its cookie, or the page says so @nightly', async ({ stage, page, ui }) => {
  const { staff, guests } = await cluster(stage)
  const logInWith = (issuer: Issuer, refresh_token: string) => {
    issuer.provider.once('grant.success', (context) => Object.assign(context.body!, { refresh_token }))
    return logInConsole(stage, page, issuer.name)
  }

  await logInWith(staff, 'x'.repeat(2750))
  expect(await stage.call('login-renew', { key: await renewalKey(page) })).toBeGreaterThan(0)
  await ui.button('Log out').click()
  await ui.dialog.waitFor()

  await logInWith(guests, 'x'.repeat(3000))
  await expect(ui.main).toContainText('too large for a cookie')
})

/** Returns texts that each differ from `text` in one way. */
function variants(text: string, positions: number) {
  const places = Array.from({ length: positions }, (_, index) => Math.floor((index * text.length) / positions))
  const replaced = places.map((at) => text.slice(0, at) + (text[at] === 'A' ? 'B' : 'A') + text.slice(at + 1))
  return [null, '', text.slice(0, -1), `${text}A`, ...replaced]
}

function withParameter(query: string, name: string, value: string | null) {
  const parameters = new URLSearchParams(query)
  if (value === null) parameters.delete(name)
  else parameters.set(name, value)
  return String(parameters)
}

test('no request with one thing wrong finishes a login', async ({ stage, page }) => {
  const { staff, guests } = await cluster(stage)
  const start = async (issuer = 'staff') => {
    const { text, cookie } = await call(stage, 'login-start', { issuer, folder: '/console/' })
    return { url: new URL(JSON.parse(text)), cookie }
  }
  /** Logs in at the provider, and returns the query with which it sends the browser back. */
  const visit = async (url: URL) => {
    while (url.hostname !== stage.host) {
      if (url.pathname.startsWith('/interaction/')) url.search = 'as=ada'
      const response = await page.request.get(url.href, { maxRedirects: 0 })
      expect(response.status(), await response.text()).toBe(303)
      url = new URL(response.headers().location!, url)
    }
    return url.search.slice(1)
  }
  const refused = async (reason: RegExp, query: string, cookie?: string, issuer = 'staff', origin?: string) => {
    const result = await call(stage, 'login-finish', { issuer, query }, cookie, origin)
    expect(result, query).toEqual({ ok: false, text: expect.stringMatching(reason), cookie: undefined })
  }

  // The parameters of the response, and the cookie.
  const { url, cookie } = await start()
  const query = await visit(url)
  const reasons = { state: /latest login/, iss: /another issuer/, code: /invalid_grant|no code/ }
  for (const [name, reason] of Object.entries(reasons)) {
    // Many providers send no `iss`.
    const values = variants(new URLSearchParams(query).get(name)!, 16).filter(
      (value) => name !== 'iss' || value !== null,
    )
    for (const value of values) await refused(reason, withParameter(query, name, value), cookie)
    await refused(/repeats/, `${name}=x&${query}`, cookie)
  }
  await refused(/latest login/, 'state=x&error=forged', cookie)
  for (const other of ['', cookie!.slice(0, -8)]) await refused(/not started/, query, other)
  await refused(/only the pages|origin/i, query, cookie, 'staff', 'http://evil.example')

  // A stolen code in the thief's own attempt fails by PKCE.
  const thief = await start()
  await refused(/latest login/, query, thief.cookie)
  await refused(/invalid_grant/, withParameter(query, 'state', thief.url.searchParams.get('state')), thief.cookie)

  // A hostile issuer passes the browser on to an honest one, and must not receive that one's code.
  const mixed = await start('guests')
  // A second consent would replace the grant to which the first code belongs.
  mixed.url.searchParams.delete('prompt')
  const passedOn = withParameter(mixed.url.search, 'redirect_uri', url.searchParams.get('redirect_uri'))
  const response = await visit(new URL(`${staff.url}/auth?${passedOn}`))
  await refused(/not started/, withParameter(response, 'iss', null), mixed.cookie)
  expect(guests.invalidGrants).toBe(0)

  // The unchanged request succeeds, but only once.
  expect(await call(stage, 'login-finish', { issuer: 'staff', query }, cookie)).toMatchObject({
    ok: true,
    cookie: expect.stringMatching(/^folkmoot-\d+=./),
  })
  await refused(/invalid_grant/, query, cookie)

  // The provider signs whichever nonce it receives.
  for (const index of variants('', 2).keys()) {
    const { url, cookie } = await start()
    url.search = withParameter(url.search, 'nonce', variants(url.searchParams.get('nonce')!, 2)[index]!)
    await refused(/claim=nonce/, await visit(url), cookie)
  }

  // No folder leads the code to another origin, and no link leads the browser there.
  const pieces = ['', '/', '\\', '@', '.', '?', '#', '/../', '\t']
  for (const folder of pieces.flatMap((one) => pieces.map((other) => `${one}${other}evil.example/`))) {
    const { ok, text } = await call(stage, 'login-start', { issuer: 'staff', folder })
    if (ok) {
      const redirect = new URL(new URL(JSON.parse(text)).searchParams.get('redirect_uri')!)
      expect([redirect.origin, redirect.pathname]).toEqual([stage.origin, `${folder}login/staff`])
    } else expect(text).toContain('plain path')

    const link = `${stage.origin}/console/login/x${folder}?next=${folder}`
    const location = (await fetch(link, { redirect: 'manual' })).headers.get('location')
    if (location) expect(new URL(location, link).origin).toBe(stage.origin)
  }
})

test('a hostile or silent issuer affects only its own logins', async ({ stage }) => {
  const { staff, guests } = await cluster(stage)
  const start = (issuer: string) => call(stage, 'login-start', { issuer, folder: '/console/' })
  const faults: [string, RequestListener][] = [
    ['status 302', (request, response) => response.writeHead(302, { location: staff.url + request.url }).end()],
    ['exceeds', (_, response) => response.end(' '.repeat(1 << 20))],
    ['not a JSON object', (_, response) => response.end('<html>')],
    ['another issuer', (_, response) => response.end(JSON.stringify({ issuer: staff.url }))],
  ]
  for (const [reason, fault] of faults) {
    guests.fault = fault
    expect((await start('guests')).text).toContain(reason)
  }

  const held: ServerResponse[] = []
  guests.fault = (_, response) => held.push(response)
  const flood = Array.from({ length: 20 }, () => start('guests'))
  await expect.poll(() => held.length).toBe(PERMITS_PER_ADDRESS)
  expect((await start('staff')).ok).toBe(true)
  expect((await call(stage, 'login', { user: 'kim', password: 'kim' })).ok).toBe(true)

  const document = JSON.stringify({ issuer: guests.url, authorization_endpoint: 'javascript:alert(1)' })
  guests.fault = (_, response) => response.end(document)
  for (const response of held) response.end(document)
  await Promise.all(flood)
  expect((await start('guests')).text).toContain('invalid authorization_endpoint')
})

test('forged codes are throttled, and a login from the same address gets its turn', async ({ stage, page, ui }) => {
  const { staff } = await cluster(stage)
  await stage.open('keys?key=team/a')
  const { text, cookie } = await call(stage, 'login-start', { issuer: 'staff', folder: '/console/' })
  const query = `code=forged&state=${new URL(JSON.parse(text)).searchParams.get('state')}`

  const start = performance.now()
  let isFlooding = true
  const flood = Array.from({ length: 3 * PERMITS_PER_ADDRESS }, async () => {
    while (isFlooding) {
      expect((await call(stage, 'login-finish', { issuer: 'staff', query }, cookie)).text).toContain('invalid_grant')
    }
  })
  await ui.button('Continue with staff').click()
  await ui.button('ada').click()
  await expect(page.getByRole('banner')).toContainText('staff:ada')
  isFlooding = false
  await Promise.all(flood)

  const turns = Math.ceil((performance.now() - start) / TURN_MS_MIN)
  expect(staff.invalidGrants).toBeLessThanOrEqual(turns * PERMITS_PER_ADDRESS)
})

/** Runs `folkmoot login` as `ada`, and returns the path of the contexts. Later commands have only that login. */
async function logInDevice(stage: Stage, page: Page) {
  Object.assign(stage.env, { HOME: stage.folder, FOLKMOOT_USER: undefined, FOLKMOOT_ENDPOINTS: undefined })
  const line = `login --context prod --endpoints ${stage.url(1)}`
  await expect(stage.run(line)).rejects.toThrow('issuers=staff,guests')

  await confirmDevice(stage, page, line, 'staff')
  return `${stage.folder}/.config/folkmoot/contexts.json`
}

async function confirmDevice(stage: Stage, page: Page, line: string, issuer: string) {
  const login = stage.start(`${line} --issuer ${issuer}`.split(' '))
  await expect.poll(() => login.output).toMatch(/https:\S+\n/)
  await page.goto(login.output.match(/https:\S+/)![0])
  for (const name of ['Confirm', 'ada']) await page.getByRole('button', { name }).click()
  await expect.poll(() => login.output).toContain(`Logged in as ${issuer}:ada`)
}

/** Changes fields of the saved login. */
function edit(path: string, fields: object) {
  const file = JSON.parse(readFileSync(path, 'utf8'))
  Object.assign(file.contexts.prod.login, fields)
  writeFileSync(path, JSON.stringify(file))
}

function expire(path: string) {
  edit(path, { received_at: 0 })
}

test('a command logs in through the browser with a client secret, and ignores strangers', async ({
  stage,
  page,
  ui,
}) => {
  const { guests } = await cluster(stage)
  const browser = `${stage.folder}/${stage.file('browser', '#!/bin/sh\necho "$1" > url.new && mv url.new url')}`
  chmodSync(browser, 0o700)
  Object.assign(stage.env, { HOME: stage.folder, FOLKMOOT_USER: undefined, FOLKMOOT_ENDPOINTS: undefined })
  stage.hosts.add('localhost')
  const line = `login --context prod --endpoints ${stage.url(1)} --issuer guests --redirect-port`

  const cancelled = stage.start(`${line} 0 --flow browser`.split(' '))
  await expect.poll(() => cancelled.output).toMatch(/https:\S+\n/)
  await page.goto(cancelled.output.match(/https:\S+/)![0])
  await ui.button('cancel').click()
  await expect.poll(() => cancelled.output).toContain('access_denied')

  const login = stage.start(`${line} 0`.split(' '), { BROWSER: browser })
  await expect.poll(() => existsSync(`${stage.folder}/url`)).toBe(true)
  const url = new URL(readFileSync(`${stage.folder}/url`, 'utf8'))
  const redirect = new URL(url.searchParams.get('redirect_uri')!)
  expect(url.searchParams.get('code_challenge_method')).toBe('S256')
  await expect(stage.run(`${line} ${redirect.port} --flow browser`)).rejects.toThrow('another --redirect-port')

  const silent = connect(Number(redirect.port), 'localhost').on('error', () => {})
  stage.cleanups.push(() => silent.destroy())
  const state = url.searchParams.get('state')!
  const forged = variants(state, 8).map((other) => `?${withParameter('error=forged', 'state', other)}`)
  for (const target of [...forged, `/login/staff?code=stolen&state=${state}`, '/favicon.ico']) {
    expect((await fetch(new URL(target, redirect))).status).toBe(404)
  }

  await page.goto(url.href)
  await ui.button('ada').click()
  await page.getByText('return to your terminal').waitFor()
  await expect.poll(() => login.output).toContain('Logged in as guests:ada')

  expire(`${stage.folder}/.config/folkmoot/contexts.json`)
  expect(await stage.run('whoami')).toContain('guests:ada')
  await stage.run('logout')
  expect(await guests.provider.RefreshToken.find(guests.grants[1]!.refresh_token!)).toBeUndefined()
})

test('concurrent commands share one login by the device flow, until the logout', async ({ stage, page }) => {
  const { staff } = await cluster(stage)
  const path = await logInDevice(stage, page)
  expect(statSync(path).mode & 0o777).toBe(0o600)
  expect(JSON.parse(await stage.run('whoami -w json'))).toMatchObject({ user: 'staff:ada', roles: ['team'] })
  expect(await stage.run('whoami --user kim:kim')).toContain('User: kim')
  await stage.run('problem list')
  await stage.run('config set shop a 1')
  expect(await stage.run('config history shop')).toContain('staff:ada@')

  // Even another spelling of the same member gets no token.
  const other = new URL(stage.url(1)).host
  await expect(stage.run(`get team/a --endpoints ${other}`)).rejects.toThrow('user name is empty')
  await expect(stage.run(`make-mirror ${other} --prefix team/`)).rejects.toThrow('user name is empty')
  await expect(stage.run(`context set prod --endpoints ${other}`)).rejects.toThrow('logout')

  expire(path)
  staff.fault = (_, response) => response.writeHead(503).end()
  await expect(stage.run('get team/a')).rejects.toThrow(/cannot renew the login.*503/)
  staff.fault = undefined
  await Promise.all(Array.from({ length: 6 }, () => stage.run('get team/a')))
  expect([staff.grants.length, staff.invalidGrants]).toEqual([2, 0])

  const watch = stage.start('watch team/a --rev 1'.split(' '))
  await expect.poll(() => watch.output).toContain('one')
  const copy = readFileSync(path, 'utf8')
  expire(path)
  await stage.run('logout')
  await expect.poll(() => watch.output).toContain('login has ended')
  expect(readFileSync(path, 'utf8')).not.toContain('_token')
  await expect(stage.run('whoami')).rejects.toThrow('run `folkmoot login`')

  // The copy gets the newest refresh token, so only a revocation can stop it.
  writeFileSync(path, copy.replace(staff.grants[1]!.refresh_token!, staff.grants[2]!.refresh_token!))
  expire(path)
  await expect(stage.run('get team/a')).rejects.toThrow(/folkmoot login --context prod.*invalid_grant/)
})

test('a login keeps its issuer and its person, and survives faulty renewals', async ({ stage, page }) => {
  const { staff, guests } = await cluster(stage)
  const path = await logInDevice(stage, page)

  const saved = readFileSync(path)
  for (const field of ['issuer_url', 'client_id']) {
    edit(path, { [field]: 'https://earlier.example' })
    for (const line of ['login', 'login --issuer staff']) await expect(stage.run(line)).rejects.toThrow('has changed')
    writeFileSync(path, saved)
  }

  // A response without an ID token still rotates the refresh token, and continues the outage of an earlier command.
  edit(path, { received_at: 0, outage: { since: '2020-01-01T00:00:00Z', reason: 'earlier' } })
  staff.provider.once('grant.success', (context) => Object.assign(context.body!, { id_token: undefined }))
  await expect(stage.run('whoami')).rejects.toThrow(/no ID token.* since=2020/)
  expect(await stage.run('whoami')).toContain('staff:ada')
  expect(readFileSync(path, 'utf8')).not.toContain('since')

  // A token that the member doesn't accept is replaced, whether its key is unknown or its signature is wrong.
  for (const kid of ['withdrawn', undefined]) {
    const header = Buffer.from(JSON.stringify({ alg: 'ES256', kid })).toString('base64url')
    const grants = staff.grants.length
    edit(path, { id_token: staff.grants.at(-1)!.id_token.replace(/[^.]+/, header) })
    expect(await stage.run('whoami')).toContain('staff:ada')
    expect(staff.grants.length).toBe(grants + 1)
  }

  const replaced = staff.grants.at(-1)!.refresh_token!
  expect(await staff.provider.RefreshToken.find(replaced)).toBeDefined()
  await confirmDevice(stage, page, 'login', 'guests')
  expect(await staff.provider.RefreshToken.find(replaced)).toBeUndefined()

  edit(path, { received_at: 0, subject: 'earlier' })
  await expect(stage.run('whoami')).rejects.toThrow(/login has ended.*another person/)
  expect(readFileSync(path, 'utf8')).not.toContain(guests.grants.at(-1)!.id_token)
})

test('a slow issuer fails no command, and each command reports a silent one @nightly', async ({ stage, page }) => {
  const { staff } = await cluster(stage)
  staff.idTokenSeconds = 10
  expire(await logInDevice(stage, page))

  // A renewal has two requests.
  staff.fault = (request, response) => setTimeout(() => staff.provider.callback()(request, response), 3000)
  expect(await stage.run('whoami --command-timeout 5s')).toContain('staff:ada')

  staff.fault = () => {}
  const watches = Array.from({ length: 2 }, () => stage.start('watch team/a'.split(' ')))
  const starts = () => watches.map(({ output }) => output.match(/no complete response.* since=(\S+Z)/)?.[1])
  await expect.poll(starts).not.toContain(undefined)
  expect(new Set(starts()).size).toBe(1)
})

test('a lock and a watch outlast several ID tokens and an outage of the issuer @nightly', async ({ stage, page }) => {
  const { staff } = await cluster(stage)
  staff.idTokenSeconds = 10
  await logInDevice(stage, page)
  const lock = stage.start('lock team/lock'.split(' '))
  const watch = stage.start('watch team/a'.split(' '))
  await expect.poll(() => lock.output).toContain('team/lock/')

  staff.fault = (_, response) => response.writeHead(503).end()
  await expect.poll(() => lock.output + watch.output).toContain('cannot renew the login, retrying')
  staff.fault = undefined
  await expect.poll(() => staff.grants.length).toBeGreaterThan(7)

  await stage.run('put team/a two')
  await expect.poll(() => watch.output).toContain('two')
  expect(await stage.run('get team/lock/ --prefix --keys-only')).toBe(lock.output.match(/team\/lock\/\w+/)![0])
  expect([lock.exitCode, staff.invalidGrants]).toEqual([null, 0])
})
