// A service that records each step of each process in the file `steps`, for test_node_supervisors.py.

import { once } from 'node:events'
import { appendFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { setTimeout as sleep } from 'node:timers/promises'
import Fastify from 'fastify'
import { Lifecycle } from 'folkmoot'
import { fastifyFolkmoot } from 'folkmoot/fastify'

const { BOOT_MS = 0, CLEANUP_MS = 300, FRAMEWORK, PORT, SCHEDULE = '1s' } = process.env

function record(step) {
  appendFileSync('steps', `${process.pid} ${step}\n`)
}

async function cleanUp() {
  await sleep(Number(CLEANUP_MS))
  record('cleaned up')
}

process.on('exit', (status) => record(`exit ${status}`))
record('started')
await sleep(Number(BOOT_MS))

const log = (_fields, message) => record(message)
const lifecycle = new Lifecycle('api', {
  config: (values) => values,
  logger: { info: log, warn: log, error: log },
})
lifecycle.lead('leaders/api', ({ lostSignal }) => once(lostSignal, 'abort'))
lifecycle.every('jobs/api', SCHEDULE, () => record('tick'))

const body = () => JSON.stringify({ greeting: lifecycle.config.greeting, server: process.pid })
const address = { host: '127.0.0.1', port: Number(PORT) }
if (FRAMEWORK === 'fastify') {
  const app = Fastify()
  await app.register(fastifyFolkmoot, { lifecycle })
  await app
    .get('/', async () => body())
    .addHook('onClose', cleanUp)
    .listen(address)
} else {
  await lifecycle.load()
  const server = createServer((_request, response) => response.end(body())).listen(address)
  if (FRAMEWORK !== 'unserved') {
    await lifecycle.serve(server)
    await cleanUp()
  }
}
