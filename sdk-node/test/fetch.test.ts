import assert from 'node:assert/strict'
import { test } from 'node:test'
import { serviceFetch } from 'folkmoot/fetch'

const GLOBALS = [1, 2].map((version) => Symbol.for(`undici.globalDispatcher.${version}`))

class EnvHttpProxyAgent {
  dispatch(): never {
    assert.fail('a request for a service has gone to the proxy')
  }
}

for (const [dispatcher, message] of [
  [undefined, /does not support this fetch.*global dispatcher is missing/],
  [new EnvHttpProxyAgent(), /does not support this fetch.*proxy cannot be bypassed/],
] as const) {
  test(`a change in undici gives a clear error: ${message.source}`, async (t) => {
    // Node loads undici, which sets the globals, at the first use.
    await fetch('data:,')
    for (const key of GLOBALS) {
      const before = Reflect.get(globalThis, key)
      t.after(() => Reflect.set(globalThis, key, before))
      Reflect.set(globalThis, key, dispatcher)
    }

    await assert.rejects(serviceFetch('inventory')('http://inventory/'), { name: 'TypeError', message })
  })
}
