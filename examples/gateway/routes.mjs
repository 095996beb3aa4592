// The routes and upstreams of the gateway. As in APISIX, each is one key with JSON, and changes apply at once.
//
//   example/gateway/routes/ID      {"prefix": "/greeter/", "upstream": "ID", "limit": {"count": 100, "seconds": 1}}
//   example/gateway/upstreams/ID   {"service": "greeter", "policy": "p2c", "retries": 5}

import { prefix } from 'folkmoot'
import { serviceFetch } from 'folkmoot/fetch'

const ROOT = 'example/gateway/'

/** Returns a function that is true `count` times in each window. */
function limiter({ count, seconds }) {
  if (!(count >= 0 && seconds > 0)) throw new RangeError('a limit needs count and seconds')
  let [end, used] = [0, 0]
  return () => {
    if (performance.now() >= end) [end, used] = [performance.now() + 1000 * seconds, 0]
    return ++used <= count
  }
}

export class Routes {
  /** The last valid content of each key, by its name below ROOT. */
  #items = new Map()
  #fetches = new Map()
  #client

  constructor(client) {
    this.#client = client
  }

  /** Returns the route with the longest prefix of this path, and its upstream. */
  find(path) {
    const matching = [...this.#items.values()].filter((item) => item.prefix && path.startsWith(item.prefix))
    const [route] = matching.sort((a, b) => b.prefix.length - a.prefix.length)
    return { route, upstream: this.#items.get(`upstreams/${route?.upstream}`) }
  }

  /** Reads all keys, and returns their revision. */
  async load() {
    const { header, kvs } = await this.#client.get(prefix(ROOT))
    const gone = new Set(this.#items.keys())
    for (const kv of kvs) gone.delete(this.#apply('put', kv))
    for (const name of gone) this.#items.delete(name)
    return header.revision
  }

  /** Applies all changes after a revision. The routes stay in use while the store is down. */
  async follow(revision) {
    while (!this.#client.closed) {
      try {
        revision ??= await this.load()
        for await (const { events } of await this.#client.watch(prefix(ROOT), {
          fromRevision: revision + 1n,
        })) {
          for (const { type, kv } of events) this.#apply(type, kv)
        }
      } catch (error) {
        if (this.#client.closed) return
        // The store may have compacted the changes that this gateway missed.
        console.log(`reading the routes again: ${error.message}`)
        await new Promise((resolve) => setTimeout(resolve, 1000))
      }
      revision = undefined
    }
  }

  #apply(type, { key, value }) {
    const name = `${key}`.slice(ROOT.length)
    try {
      if (type === 'delete') this.#items.delete(name)
      else this.#items.set(name, this.#build(name, JSON.parse(`${value}`)))
      console.log(`${type} ${name}`)
    } catch (error) {
      console.log(`rejected ${name}: ${error.message}`)
    }
    return name
  }

  #build(name, { prefix, upstream, limit, service, policy = 'p2c', retries = 0 }) {
    if (name.startsWith('routes/')) {
      if (typeof prefix !== 'string' || !upstream) throw new TypeError('a route needs prefix and upstream')
      return { prefix, upstream, admits: limit ? limiter(limit) : () => true }
    }
    const id = `${service}/${policy}/${retries}`
    if (!this.#fetches.has(id)) {
      const options = { registry: this.#client.registry(), policy, attempts: retries + 1 }
      this.#fetches.set(id, serviceFetch(service, options))
    }
    return { origin: `http://${service}`, fetch: this.#fetches.get(id) }
  }
}
