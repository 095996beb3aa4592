import { spawn } from 'node:child_process'
import { once } from 'node:events'
import type { Socket } from 'node:net'
import { dirname, join, resolve } from 'node:path'
import { createInterface } from 'node:readline'
import { setTimeout as sleep } from 'node:timers/promises'
import { Client } from 'folkmoot'

export const BINARY = process.env['FOLKMOOT_BINARY'] ?? resolve('../target/debug/folkmoot')
/** The stores for tests, as `folkmoot-testd` names them. */
export const FOLKMOOT = `folkmoot=${BINARY}`
export const ETCD = `etcd=${process.env['ETCD_BINARY'] ?? 'etcd'}`

let control: Promise<string> | undefined

/** Starts `folkmoot-testd`, which ends with this process, and returns its address. */
async function startTestd(): Promise<string> {
  const testd = spawn(join(dirname(BINARY), 'folkmoot-testd'), { stdio: ['pipe', 'pipe', 'ignore'] })
  const [line] = await once(createInterface(testd.stdout), 'line')
  for (const handle of [testd, testd.stdin as Socket, testd.stdout as Socket]) handle.unref()
  return JSON.parse(line).control
}

async function request<T>(method: string, path: string, args: object = {}): Promise<T> {
  control ??= startTestd()
  const response = await fetch(`${await control}/${path}`, { method, body: JSON.stringify(args) })
  if (!response.ok) throw new Error(`${path}: ${await response.text()}`)
  return (await response.json()) as T
}

/** A store with one member, in a separate process. `testing/conformance/README.md` describes the operations. */
export class Store {
  /** Keeps this process alive; a client that only waits for an event would let it exit. */
  private readonly running = setInterval(() => {}, 60_000)

  private constructor(
    readonly endpoint: string,
    readonly path: string,
  ) {}

  /** Starts a store, and waits until it has a leader. */
  static async start(store = FOLKMOOT, flags: string[] = []): Promise<Store> {
    type Created = { world: string; addresses: [string] }
    const { world, addresses } = await request<Created>('POST', 'worlds', { store, flags })
    return new Store(addresses[0], `worlds/${world}`)
  }

  run<T>(operation: string, args?: object): Promise<T> {
    return request('POST', `${this.path}/${operation}`, args)
  }

  /** Kills the process. */
  async down(): Promise<void> {
    await this.run('stop', { member: 0 })
  }

  /** Starts the process again, and waits until there is a leader. */
  async up(): Promise<void> {
    await this.run('start', { member: 0 })
  }

  /** Pauses the process until `resume` is called. */
  async pause(): Promise<void> {
    await this.run('pause')
  }
  async resume(): Promise<void> {
    await this.run('resume')
  }

  client(): Client {
    return Client.create({ endpoints: this.endpoint })
  }

  async remove(): Promise<void> {
    clearInterval(this.running)
    await request('DELETE', this.path)
  }
}

/** Waits until the probe returns a truthy value, and returns that. */
export async function until<T>(
  what: string,
  probe: () => Promise<T | undefined | false> | T | undefined | false,
  within = 20_000,
): Promise<T> {
  const deadline = Date.now() + within
  for (;;) {
    const found = await probe()
    if (found) return found
    if (Date.now() > deadline) throw new Error(`timed out while waiting for ${what}`)
    await sleep(20)
  }
}

/** Returns a generator of pseudo-random numbers, which are the same in every run. */
export function random(seed: number): () => number {
  let state = seed
  return () => {
    state = (state * 1664525 + 1013904223) >>> 0
    return state / 2 ** 32
  }
}
