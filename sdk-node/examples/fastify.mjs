import { setInterval } from 'node:timers/promises'
import Fastify from 'fastify'
import { Lifecycle } from 'folkmoot'
import { fastifyFolkmoot } from 'folkmoot/fastify'
import { z } from 'zod'

const Settings = z.object({ greeting: z.string() })

const lifecycle = new Lifecycle('catalog', { config: Settings })
lifecycle.every('apps/catalog/report', '30s', (tick) => console.log('report for', new Date(tick.timeMs)))
lifecycle.lead('apps/catalog/indexer', async ({ lostSignal: signal }) => {
  for await (const _ of setInterval(10_000, null, { signal })) console.log('indexing')
})

const app = Fastify()
app.register(fastifyFolkmoot, { lifecycle })
app.get('/', async () => lifecycle.config.greeting)
await app.listen({ host: process.env.HOST ?? '0.0.0.0', port: Number(process.env.PORT ?? 8080) })
