/** Renews a login at an issuer. The refresh token is encrypted in a cookie, and this module keeps only its key. */

import { Failure, post } from './api'

export const RENEWAL_RETRY_MS = 3000
/** The pause between two attempts grows with this share of an outage, up to the maximum. */
const RETRY_SHARE = 0.25
const RETRY_MAX_MS = 30_000
/** Names the key in the local storage, and the lock. A proxy may serve several clusters at one origin. */
const NAME = `renewal ${new URL('.', location.href).pathname}`

class Renewal {
  /** The reason why the last renewal has failed. */
  failure = $state.raw<Failure>()
  /** The start of the current outage, in milliseconds since 1970. */
  retryingSince = $state<number>()
  private dueAt = 0
  private running?: Promise<boolean>

  /** All tabs share the key, as they share the cookies. */
  get key() {
    return localStorage.getItem(NAME)
  }

  set key(key: string | null) {
    if (key) localStorage.setItem(NAME, key)
    else localStorage.removeItem(NAME)
    this.reset()
  }

  /** Forgets the schedule and the failures of the previous login. */
  reset() {
    this.dueAt = 0
    this.failure = undefined
    this.retryingSince = undefined
  }

  /** Whether renewals have ended, or pause after a failure. */
  get isPaused() {
    return this.retryingSince ? Date.now() < this.dueAt : this.dueAt === Infinity
  }

  runIfDue() {
    if (Date.now() >= this.dueAt) void this.run()
  }

  /** Renews the login unless another tab just has, and returns whether it is fresh now. Never throws. */
  async run() {
    if (!this.key) return false
    this.running ??= exclusively(() => this.request()).finally(() => (this.running = undefined))
    return this.running
  }

  private async request() {
    try {
      const dueInMs = await post('login-renew', { key: this.key })
      if (dueInMs === null) this.stop(this.retryingSince ? undefined : this.failure)
      else {
        this.reset()
        this.dueAt = Date.now() + dueInMs
      }
      return dueInMs !== null
    } catch (error) {
      const { code, message } = Failure.of(error)
      if (code === 'AUTH_FAILED') this.stop(new Failure(code, `your login can’t be renewed: ${message}`))
      else this.retryLater(message)
      return false
    }
  }

  private stop(failure?: Failure) {
    this.dueAt = Infinity
    this.failure = failure
    this.retryingSince = undefined
  }

  private retryLater(reason: string) {
    this.retryingSince ??= Date.now()
    const pause = RENEWAL_RETRY_MS + (Date.now() - this.retryingSince) * RETRY_SHARE
    this.dueAt = Date.now() + Math.min(pause, RETRY_MAX_MS)

    const since = new Date(this.retryingSince).toLocaleTimeString()
    this.failure = new Failure('AUTH_FAILED', `can’t renew your login since ${since}, retrying: ${reason}`)
  }
}

export const renewal = new Renewal()
addEventListener('storage', ({ key }) => key === NAME && renewal.reset())

/**
 * Runs a call that changes the login's cookies, in one tab at a time. An issuer may end a login whose refresh token is
 * used twice, and a late renewal would undo a logout. Browsers have no locks on plain HTTP, except at loopback addresses.
 */
export async function exclusively<T>(task: () => Promise<T>): Promise<T> {
  return navigator.locks ? navigator.locks.request(NAME, task) : task()
}
