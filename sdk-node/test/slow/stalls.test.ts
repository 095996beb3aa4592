import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { test } from 'node:test'
import type { Leadership } from 'folkmoot'
import { BINARY, Store, until } from '../support.js'

const BLOCK_MAX_MS = 60_000
const POLL_INTERVAL_MS = 500

/** Blocks the event loop until the condition holds. */
function blockUntil(what: string, isMet: () => boolean): void {
  const deadline = Date.now() + BLOCK_MAX_MS
  const neverNotified = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT))
  while (!isMet()) {
    assert.ok(Date.now() < deadline, `timed out while waiting for ${what}`)
    Atomics.wait(neverNotified, 0, 0, POLL_INTERVAL_MS)
  }
}

test('E-9, E-10: a blocked event loop deposes only a leader with a health check', async (t) => {
  const store = await Store.start()
  const client = store.client()
  t.after(() => client.close().finally(() => store.remove()))
  const read = (prefix: string) =>
    execFileSync(BINARY, ['--endpoints', store.endpoint, 'get', '--prefix', prefix], { encoding: 'utf8' })
  const isStalled = (name: string) => read(`.folkmoot/recipes/${name}/election`).includes('stalled ')

  const terms: Leadership[] = []
  const work = (leadership: Leadership) => {
    terms.push(leadership)
    return once(leadership.lostSignal, 'abort')
  }
  const stop = new AbortController()
  const { signal } = stop
  const session = await client.session()
  const manual = await session.election('manual').campaign('a')
  const leaders = [client.lead('plain', work, { signal })]
  const plain = await until('the leader without a check', () => terms[0])
  leaders.push(client.lead('checked', work, { ttl: 5, healthCheck: () => true, signal }))
  const checked = await until('the leader with a check', () => terms[1])

  blockUntil('the reports', () => isStalled('plain') && isStalled('manual'))
  blockUntil('the resignation', () => !read('checked/').includes('checked/'))
  assert.throws(() => checked.check(), /event loop is blocked/)

  await until('the end of the reports', () => !isStalled('plain') && !isStalled('manual'))
  await plain.proclaim('still leading')
  assert.equal(await manual.resign(), true)
  await until('the next term', () => terms[2])
  stop.abort()
  await Promise.allSettled(leaders)
})
