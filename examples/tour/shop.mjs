// The tour's Node service, which the gateway calls.
import Fastify from 'fastify'
import { Lifecycle } from 'folkmoot'
import { fastifyFolkmoot } from 'folkmoot/fastify'
import { serviceFetch } from 'folkmoot/fetch'

const lifecycle = new Lifecycle('shop')
const app = Fastify()
await app.register(fastifyFolkmoot, { lifecycle })
const fetch = serviceFetch('prices', { registry: lifecycle.client.registry() })

let visits = 0
app.get('/visits', async () => visits)
app.get('/', async () => {
  visits += 1
  const response = await fetch('http://prices/tea')
  return `Tea costs ${await response.json()} euros\n`
})

await app.listen({ host: '127.0.0.1', port: 8003 })
