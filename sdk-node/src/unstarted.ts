/**
 * @internal Notices a lifecycle that the application has forgotten to start.
 *
 * It only logs, because a start can be late for good reasons, such as a warm-up while the server already answers.
 * That is an error once a server listens. Until then it's a warning, since a script may have only imported the module.
 */

import cluster from 'node:cluster'
import { error, warn } from './log.js'

const CHECK_INTERVAL_MS = 10_000
/** The checks that a process without a server gets for its startup. */
const QUIET_CHECKS = 2
const PROBLEM =
  'lifecycle has not been started, so the service is not registered and runs no jobs; ' +
  'call lifecycle.serve(server), or register the Fastify plugin'

export class UnstartedCheck {
  readonly #service: string
  readonly #timer = setInterval(() => this.#check(), CHECK_INTERVAL_MS).unref()
  #checks = 0
  #hasWork = false
  #hasWarned = false
  #isEnded = false

  constructor(service: string) {
    this.#service = service
  }

  /** Notes that the service has a leader, a job or a consumer. */
  noteWork(): void {
    if (this.#hasWork || this.#isEnded) return
    this.#hasWork = true
    process.once('beforeExit', this.#warn)
  }

  end(): void {
    this.#isEnded = true
    clearInterval(this.#timer)
    process.off('beforeExit', this.#warn)
  }

  readonly #warn = (): void => {
    if (!this.#hasWarned) this.#log(warn)
    this.#hasWarned = true
  }

  #log(write: typeof error): void {
    // A cluster's primary may run the same file as its workers.
    const hasWorkers = cluster.isPrimary && cluster.settings.exec !== undefined
    if (!this.#isEnded && !hasWorkers) write(PROBLEM, { service: this.#service })
  }

  #check(): void {
    this.#checks += 1
    if (isListening()) {
      this.#log(error)
      this.end()
    } else if (this.#hasWork && this.#checks > QUIET_CHECKS) {
      this.#warn()
    }
  }
}

function isListening(): boolean {
  // The socket of a cluster worker belongs to its primary.
  const state = (cluster.worker as { state?: string } | undefined)?.state
  return state === 'listening' || process.getActiveResourcesInfo().includes('TCPServerWrap')
}
