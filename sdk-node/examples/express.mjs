import express from 'express'
import { Lifecycle } from 'folkmoot'
import { z } from 'zod'

const Settings = z.object({ greeting: z.string() })

const lifecycle = new Lifecycle('catalog', { config: Settings })
await lifecycle.load()

const app = express()
app.get('/', (_request, response) => response.send(lifecycle.config.greeting))
const server = app.listen(Number(process.env.PORT ?? 8080), process.env.HOST ?? '0.0.0.0')
await lifecycle.serve(server)
