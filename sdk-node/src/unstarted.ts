/**
 * @internal Notices a lifecycle that the application has forgotten to start.
 *
 * A start can be late for good reasons, such as a migration while a metrics port already listens. So that is only
 * logged. The process fails once its request handlers have been using the lifecycle for a while.
 */

import { AsyncLocalStorage } from 'node:async_hooks'
import cluster from 'node:cluster'
import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import type { Server } from 'node:net'
import { warn } from './log.js'

const CHECK_INTERVAL_MS = 10_000
/** The checks that a process without a server gets for its startup. */
const QUIET_CHECKS = 2
const REQUEST_CHANNEL = 'http.server.request.start'
const PROBLEM =
  'lifecycle has not been started, so the service is not registered and runs no jobs; ' +
  'call lifecycle.serve(server), or register the Fastify plugin'

export class UnstartedCheck {
  readonly #service: string
  readonly #timer = setInterval(() => this.#check(), CHECK_INTERVAL_MS).unref()
  /** The server whose request the current code handles. */
  readonly #handling = new AsyncLocalStorage<Server>()
  #checks = 0
  #hasWork = false
  #isLogged = false
  #isEnded = false
  /** The latest server whose handler has used the lifecycle. */
  #server: Server | undefined
  #serverAtLastCheck: Server | undefined

  constructor(service: string) {
    this.#service = service
  }

  /** Notes that the service has a leader, a job or a consumer. */
  noteWork(): void {
    if (this.#hasWork || this.#isEnded) return
    this.#hasWork = true
    subscribe(REQUEST_CHANNEL, this.#onRequest)
    process.once('beforeExit', this.#log)
  }

  /** Notes that the application uses the lifecycle. */
  noteUse(): void {
    this.#server = this.#handling.getStore() ?? this.#server
  }

  end(): void {
    this.#isEnded = true
    clearInterval(this.#timer)
    unsubscribe(REQUEST_CHANNEL, this.#onRequest)
    this.#handling.disable()
    process.off('beforeExit', this.#log)
  }

  readonly #onRequest = (message: unknown): void => {
    this.#handling.enterWith((message as { server: Server }).server)
  }

  readonly #log = (): void => {
    // A cluster's primary may run the same file as its workers.
    const hasWorkers = cluster.isPrimary && cluster.settings.exec !== undefined
    if (!this.#isLogged && !hasWorkers) warn(PROBLEM, { service: this.#service })
    this.#isLogged = true
  }

  #check(): void {
    if (this.#serverAtLastCheck?.listening) {
      this.end()
      throw new TypeError(`${PROBLEM} service=${this.#service}`)
    }
    this.#serverAtLastCheck = this.#server

    this.#checks += 1
    if (isListening() || (this.#hasWork && this.#checks > QUIET_CHECKS)) this.#log()
  }
}

function isListening(): boolean {
  // The socket of a cluster worker belongs to its primary.
  const state = (cluster.worker as { state?: string } | undefined)?.state
  return state === 'listening' || process.getActiveResourcesInfo().includes('TCPServerWrap')
}
