/** @internal Keeps an instance up between a worker's stop and the registration of its replacement. */

import type { Client } from './client.js'
import { pause } from './waits.js'

const CHECK_INTERVAL_MS = 50

/**
 * Waits until a worker that joined the record after this process serves, or until `signal` is aborted.
 *
 * An older worker doesn't count, because it may be stopping too. So the youngest one keeps the instance up.
 */
export async function waitForSuccessor(client: Client, key: string, signal: AbortSignal): Promise<void> {
  while (!signal.aborted) {
    // If the store can't be read, the successor can't register either.
    const workers = await readWorkers(client, key, signal).catch(() => [])
    const own = workers.findLastIndex(({ pid }) => pid === process.pid)
    if (own >= 0 && workers.slice(own + 1).some(({ isServing }) => isServing)) return
    await pause(CHECK_INTERVAL_MS, signal)
  }
}

/** Returns the workers in the order in which they joined. Each is stored as `<id> <lease> <pid>@<namespace> <health>`. */
async function readWorkers(client: Client, key: string, signal: AbortSignal) {
  const { kv } = await client.get(key, { signal })
  const entries: string[] = JSON.parse(`${kv?.value}`).Metadata.workers
  return entries.map((entry) => {
    const [, , process = '', health] = entry.split(' ')
    return { pid: Number.parseInt(process, 10), isServing: health === 'up' || health === 'degraded' }
  })
}
