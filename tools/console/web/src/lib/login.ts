/** The browser's part of a login, and the logout. No token passes through here. */

import { Failure, post } from './api'
import { app, drafts } from './app.svelte'
import { exclusively, renewal } from './renewal.svelte'

/** Entries of the tab's storage, which outlasts the visit to the issuer. */
const RETURN_HASH = 'login-return-hash'
const RETURN_QUERY = 'login-return-query'
const IS_EXTRA_TAB = 'login-extra-tab'
const LOGOUT_FAILURE = 'logout-failure'

/** Announces a login to the other tabs, which share its cookie. */
export const logins = new BroadcastChannel('logins')

function take(name: string) {
  const value = sessionStorage.getItem(name)
  sessionStorage.removeItem(name)
  return value
}

/** Opens the pages of an issuer. Drafts exist only in this page's memory, so with drafts it uses another tab. */
export async function startLogin(issuer: string) {
  const tab = drafts.keys.size + drafts.configs.size > 0 ? window.open() : window
  if (!tab) throw new Error('allow pop-ups for this page, so that your edits are kept during the login')

  try {
    const url = await post('login-start', { issuer, folder: new URL('.', location.href).pathname })
    tab.sessionStorage.setItem(RETURN_HASH, location.hash)
    tab.sessionStorage.setItem(RETURN_QUERY, location.search)
    if (tab !== window) {
      tab.sessionStorage.setItem(IS_EXTRA_TAB, 'true')
      // The issuer's pages must not be able to replace this one.
      tab.opener = null
    }
    tab.location.assign(url)
  } catch (error) {
    if (tab !== window) tab.close()
    throw error
  }
}

/** Completes the login or the logout that has loaded this page, if any. */
export async function resume() {
  const logoutFailure = take(LOGOUT_FAILURE)
  if (logoutFailure) app.loginFailure = new Failure('AUTH_FAILED', logoutFailure)

  const [, issuer, query = ''] = location.hash.match(/^#login\/([^?]+)\?(.*)/) ?? []
  if (!issuer) return
  app.hash = take(RETURN_HASH) || '#/'
  history.replaceState(null, '', (take(RETURN_QUERY) ?? '') + app.hash)

  try {
    await exclusively(async () => {
      renewal.key = await post('login-finish', { issuer, query })
    })
    logins.postMessage(null)
    if (take(IS_EXTRA_TAB)) window.close()
  } catch (error) {
    app.loginFailure = new Failure('AUTH_FAILED', Failure.of(error).message)
  }
}

export async function logInWithPassword(credentials: { user: string; password: string }) {
  await exclusively(async () => {
    await post('login', credentials)
    renewal.key = null
  })
}

export async function logOut() {
  // Without the key no tab can renew the login, even if the request below fails.
  const key = renewal.key
  renewal.key = null

  try {
    await exclusively(() => post('logout', { key }))
  } catch (error) {
    sessionStorage.setItem(LOGOUT_FAILURE, `the logout is incomplete: ${Failure.of(error).message}`)
  }
  location.reload()
}
