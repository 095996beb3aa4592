// As reader.py, in Node.

import { appendFileSync } from 'node:fs'

const { CACHE, JOURNAL, LIFE, NAMESPACE, NODE_SDK } = process.env
const { Client } = await import(`${NODE_SDK}/dist/index.mjs`)

function record(event, value) {
  appendFileSync(JOURNAL, `${LIFE} ${event} ${value}\n`)
}

function validate(_old, { value }) {
  const victims = value.split('-').at(-1)
  const isValid = !victims.includes(LIFE[0])
  record(isValid ? 'serving' : 'refused', value)
  return isValid
}

const config = Client.create().config(NAMESPACE)
const opening = config.typed((tree) => tree, { validate, cacheDir: CACHE })
process.on('SIGUSR2', async () => record('current', (await opening).current.value))
await opening

// A signal handler does not keep the process alive.
setInterval(() => {}, 60_000)
