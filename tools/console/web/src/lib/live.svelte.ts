/** Keeps the result of a call current, while its component exists and the tab is visible. */

import { untrack } from 'svelte'
import { type Calls, Failure, type Key } from './api'
import { app, call } from './app.svelte'

const PAUSE_MS = 250
const RETRY_MS = 1000
const PING_MS = 1000
const PING_TIMEOUT_MS = 3000
const OUTAGES = ['UNREACHABLE', 'UNAVAILABLE', 'DEADLINE_EXCEEDED', 'AMBIGUOUS']
/** A heavy call may take this share of the time, and save up this much for a burst of changes. */
const HEAVY_SHARE = 0.05
const HEAVY_BURST_MS = 2000
/** A longer pause would let a new problem go unseen. */
const HEAVY_PAUSE_MAX_MS = 10_000

export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms))

/** Starts `task` within an effect, and returns the function that aborts it. */
export function spawn(task: (signal: AbortSignal) => Promise<void>): () => void {
  const controller = new AbortController()
  void untrack(() => task(controller.signal))
  return () => controller.abort()
}

/** A count that grows when data may have changed. */
export type Trigger = { count: number }

export function every(ms: number): Trigger {
  const trigger = $state({ count: 0 })
  $effect(() => {
    const timer = setInterval(() => trigger.count++, ms)
    return () => clearInterval(timer)
  })
  return trigger
}

/** Follows the keys with a prefix. It takes one of the browser's six connections, so a page has only one. */
export function changes(prefix: () => Key): Trigger {
  const trigger = $state({ count: 0 })
  $effect(() => {
    const request = { prefix: prefix(), after: 0 }
    if (!app.isActive) return
    return spawn(async (signal) => {
      while (!signal.aborted) {
        // Without a watch, this loop polls. The call for the data reports the cause.
        request.after = await call('keys/changed', request, signal).catch(() => sleep(2 * PAUSE_MS).then(() => 0))
        trigger.count++
        await sleep(PAUSE_MS)
      }
    })
  })
  return trigger
}

/** Keeps `app.stale` current. A page's own calls can't tell, because they may wait for a change or take long anyway. */
export function watchFreshness() {
  $effect(() => {
    if (!app.isActive || !app.session) return
    return spawn(async (signal) => {
      while (!signal.aborted) {
        const sinceMs = app.stale?.sinceMs ?? Date.now() - PING_MS
        const limited = AbortSignal.any([signal, AbortSignal.timeout(PING_TIMEOUT_MS)])
        const failure = await call('cluster/ping', {}, limited).catch(Failure.of)
        if (signal.aborted) return
        // Either the console's server or the store behind it can be the one that hangs.
        if (limited.aborted) app.stale = { sinceMs, reason: `no response from the cluster through ${location.host}` }
        else if (failure && OUTAGES.includes(failure.code)) app.stale = { sinceMs, reason: failure.message }
        else if (app.stale) {
          app.stale = undefined
          app.recoveries++
        }
        await sleep(PING_MS)
      }
    })
  })
}

/** Limits the time that a heavy call takes, however often its data changes. */
class Budget {
  private left = HEAVY_BURST_MS
  private last = 0

  /** Books a call, and returns the pause before the next one. All times are in milliseconds. */
  spend(start: number, end: number): number {
    const saved = Math.min(HEAVY_BURST_MS, this.left + (start - this.last) * HEAVY_SHARE)
    this.left = Math.max(saved - (end - start), -HEAVY_PAUSE_MAX_MS * HEAVY_SHARE)
    this.last = end
    return Math.max(0, -this.left / HEAVY_SHARE)
  }
}

/** After a failure, `data` keeps the last result. */
export class Live<N extends keyof Calls> {
  data = $state.raw<Calls[N][1]>()
  error = $state.raw<Failure>()

  /** `args` returns null while there is nothing to request. A heavy call reads much of a large store. */
  constructor(name: N, args: () => Calls[N][0] | null, trigger?: Trigger, { isHeavy = false } = {}) {
    const request = $derived(JSON.stringify(args()))
    let wake = () => {}
    $effect.pre(() => {
      void request
      this.data = this.error = undefined
    })
    $effect(() => {
      void trigger?.count
      wake()
    })
    $effect(() => {
      const current = JSON.parse(request)
      void [app.completed, app.recoveries]
      if (!current || !app.isActive) return
      const budget = new Budget()
      return spawn(async (signal) => {
        while (!signal.aborted) {
          const [start, woken] = [performance.now(), new Promise<void>((resolve) => (wake = resolve))]
          const result = await call(name, current, signal).catch(Failure.of)
          if (signal.aborted) return
          if (result instanceof Failure) this.error = result
          else [this.data, this.error] = [result, undefined]
          // Each call continues the first read of a large registry, so a pause would save no work.
          if ((result as { is_loading?: boolean } | null)?.is_loading) continue
          // Any call takes at most half of the backend's time.
          const end = performance.now()
          await sleep(Math.max(end - start, isHeavy && !this.error ? budget.spend(start, end) : 0))
          await (this.error ? sleep(RETRY_MS) : woken)
        }
      })
    })
  }
}

/** Follows the problems of the subjects below a prefix. It polls, because a problem can begin without any change. */
export function problemsBelow(prefix: () => string | null, { withoutServices = false } = {}) {
  const args = () => {
    const current = prefix()
    return current === null ? null : { prefix: current, without_services: withoutServices }
  }
  return new Live('problems/list', args, every(2000), { isHeavy: true })
}
