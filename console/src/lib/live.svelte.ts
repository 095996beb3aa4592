/** Keeps the result of a call current, while its component exists and the tab is visible. */

import { untrack } from 'svelte'
import { type Calls, Failure, type Key } from './api'
import { app, call } from './app.svelte'

const PAUSE_MS = 250
const RETRY_MS = 1000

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

/** After a failure, `data` keeps the last result. */
export class Live<N extends keyof Calls> {
  data = $state.raw<Calls[N][1]>()
  error = $state.raw<Failure>()

  /** `args` returns null while there is nothing to request. */
  constructor(name: N, args: () => Calls[N][0] | null, trigger?: Trigger) {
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
      void app.completed
      if (!current || !app.isActive) return
      return spawn(async (signal) => {
        while (!signal.aborted) {
          const [start, woken] = [performance.now(), new Promise<void>((resolve) => (wake = resolve))]
          const result = await call(name, current, signal).catch(Failure.of)
          if (signal.aborted) return
          if (result instanceof Failure) this.error = result
          else [this.data, this.error] = [result, undefined]
          // An expensive call takes at most half of the backend's time.
          await sleep(performance.now() - start)
          await (this.error ? sleep(RETRY_MS) : woken)
        }
      })
    })
  }
}
