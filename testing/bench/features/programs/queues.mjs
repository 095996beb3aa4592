// Fills a queue with the lines of a file, and prints the seconds in which the consumers empty it. See queues.py.

import { readFileSync } from 'node:fs'
import { load, sdk } from './packages.mjs'

const QUEUE = 'mail'
const PRODUCERS = 32

const [library, address, file, consumers] = process.argv.slice(2)
const values = readFileSync(file, 'utf8').split('\n')

/** @typedef {{ send(value: string): Promise<unknown>, consume(handle: (value: string) => void): void }} Queue */

/** @returns {Promise<Queue>} */
async function folkmoot() {
  const { Client } = sdk()
  const client = await Client.connect(address)
  return {
    send: (value) => client.enqueue(QUEUE, value),
    consume(handle) {
      const work = (/** @type {{ value: Buffer }} */ message) => handle(message.value.toString())
      for (let count = 0; count < Number(consumers); count++) client.consume(QUEUE, work)
    },
  }
}

/** @returns {Promise<Queue>} */
async function bullmq() {
  const { Queue, Worker } = load('bullmq')
  const [host, port] = address.split(':')
  const connection = { host, port: Number(port) }
  const queue = new Queue(QUEUE, { connection })
  return {
    send: (value) => queue.add('task', value, { removeOnComplete: true }),
    consume(handle) {
      const work = async (/** @type {{ data: string }} */ job) => handle(job.data)
      new Worker(QUEUE, work, { connection, concurrency: Number(consumers) })
    },
  }
}

const queue = library === 'folkmoot' ? await folkmoot() : await bullmq()
const unsent = values.values()
async function produce() {
  for (const value of unsent) await queue.send(value)
}
await Promise.all(Array.from({ length: PRODUCERS }, produce))

const missing = new Set(values)
const began = performance.now()
queue.consume((value) => {
  missing.delete(value)
  if (missing.size > 0) return
  console.log((performance.now() - began) / 1000)
  process.exit(0)
})
