// A backend of the gateway, in Fastify: `FOLKMOOT_INSTANCE_ID=fastify-1 node backend.mjs`.

import Fastify from 'fastify'
import { Lifecycle } from 'folkmoot'
import { fastifyFolkmoot } from 'folkmoot/fastify'

// After a crash, the new process has another port, and takes over the old one's record.
const lifecycle = new Lifecycle('greeter', { drainMs: 2000, onConflict: 'takeover' })
const app = Fastify().register(fastifyFolkmoot, { lifecycle })

app.get('/*', async () => `hello from ${lifecycle.client.instanceId}, in Node\n`)
await app.listen({ host: '127.0.0.1', port: 0 })
