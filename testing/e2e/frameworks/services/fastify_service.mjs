import { setTimeout as sleep } from 'node:timers/promises'
import Fastify from 'fastify'
import { Lifecycle } from 'folkmoot'
import { fastifyFolkmoot } from 'folkmoot/fastify'
import * as work from './work.mjs'

const lifecycle = new Lifecycle('api', { config: work.settings })
lifecycle.lead('leaders/api', (leadership) => work.lead(leadership.lostSignal))
lifecycle.every('jobs/api', work.SCHEDULE, (tick) => work.run(tick.timeMs, tick.lostSignal))

const app = Fastify()
app.register(fastifyFolkmoot, { lifecycle })
app.get('/', async (request) => {
  await sleep(request.query.seconds * 1000)
  return work.response(lifecycle.config.greeting)
})
await app.listen({ host: '127.0.0.1', port: Number(process.argv[2]) })
