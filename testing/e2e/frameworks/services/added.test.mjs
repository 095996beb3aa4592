// Uses everything that `folkmoot service add shop` permits, and leaves a key for each use.

import { once } from 'node:events'
import { createServer } from 'node:http'
import { Lifecycle } from 'folkmoot'

const lifecycle = new Lifecycle('shop', { config: (values) => values })
const { client } = lifecycle

lifecycle.every('apps/shop/report', '1s', () => client.put('apps/shop/done/job', lifecycle.config.db))
lifecycle.lead('apps/shop/leader', async ({ lostSignal }) => {
  await client.lock('apps/shop/import')
  const [billing] = await client.registry().resolve('billing')
  await client.enqueue('apps/shop/mail', billing.addr)
  await once(lostSignal, 'abort')
})
lifecycle.consume('apps/shop/mail', (message) => client.put('apps/shop/done/queue', message.value))

await lifecycle.load()
await lifecycle.serve(createServer().listen(0, '127.0.0.1'))
