/** @internal Finds the address that a server registers. */

import { createSocket } from 'node:dgram'
import { lookup } from 'node:dns/promises'
import { once } from 'node:events'

/** Connecting a UDP socket sends nothing, so any port will do. */
const ANY_PORT = 9

/** Returns the bound address or, if that is a wildcard, the local address that reaches the store, if there is one. */
export async function advertisedHost(endpoints: string[], bound = '::'): Promise<string | undefined> {
  if (bound !== '0.0.0.0' && bound !== '::') return bound

  // A server on `::` also accepts IPv4, but not the other way round.
  const families = bound === '::' ? ([4, 6] as const) : ([4] as const)
  for (const endpoint of endpoints) {
    for (const family of families) {
      const address = await localAddressTowards(endpoint, family).catch(() => undefined)
      if (address) return address
    }
  }
  return undefined
}

async function localAddressTowards(endpoint: string, family: 4 | 6): Promise<string> {
  const authority = endpoint.replace(/^.*:\/+/, '')
  const host = new URL(`http://${authority}`).hostname.replace(/^\[|\]$/g, '')
  const { address } = await lookup(host, family)

  const socket = createSocket(`udp${family}`)
  try {
    // Without `exclusive`, the workers of a cluster would share one socket.
    socket.bind({ exclusive: true }).connect(ANY_PORT, address)
    await once(socket, 'connect')
    return socket.address().address
  } finally {
    socket.close()
  }
}
