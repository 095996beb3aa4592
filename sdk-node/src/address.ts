/** @internal Finds the host that a server registers. */

import type { AddressInfo } from 'node:net'
import type { Client } from './client.js'
import { UnavailableError } from './errors.js'
import { warn } from './log.js'
import { pause } from './waits.js'

const RETRY_DELAY_MS = 1000
/** The lookup whose failure is logged. */
const WARNING_ATTEMPT = 3

/** The address on which a server listens. */
export type Listener = Pick<AddressInfo, 'address' | 'port'>

/** Returns the host under which callers reach a server, once this machine has a network. Rejects if they can't. */
export async function advertisedHost(
  client: Client,
  listener: Listener | undefined,
  signal: AbortSignal,
): Promise<string> {
  const hosts = listener?.address === undefined ? [] : [listener.address]
  // Only a connection shows whether a server on `::` accepts IPv4 too.
  const portToTry = listener?.address === '::' ? listener.port : undefined

  for (let attempt = 1; ; attempt++) {
    try {
      return await client.advertisedHost(hosts, portToTry, signal)
    } catch (thrown) {
      if (!(thrown instanceof UnavailableError)) throw thrown
      if (attempt === WARNING_ATTEMPT) warn('service is not registered yet', {}, thrown)
    }
    await pause(RETRY_DELAY_MS, signal)
  }
}
