// A backend of the gateway, in Fastify: `node backend.mjs ENDPOINTS ID`.

import { once } from 'node:events'
import Fastify from 'fastify'
import { Client } from 'folkmoot'

const [endpoints, id] = process.argv.slice(2)
const stopped = once(process, 'SIGTERM')
const app = Fastify().get('/*', async () => `hello from ${id}, in Node\n`)
await app.listen({ host: '127.0.0.1', port: 0 })

// The id stays the same after a restart, so the new process replaces the record of a crashed one.
const instance = { service: 'greeter', id, host: '127.0.0.1', port: app.server.address().port }
const client = await Client.connect(endpoints)
const registration = await client.registry('example').register(instance, { onConflict: 'takeover' })
console.log(`registered ${id} at ${instance.host}:${instance.port}`)

await stopped
// Fastify's hooks run too late for a drain: from `close` on, it answers 503.
await registration.drain(2000)
await registration.deregister()
await app.close()
