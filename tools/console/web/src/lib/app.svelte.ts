/** The state that all pages share: address, login, drafts, and the action that waits for its confirmation. */

import { SvelteMap } from 'svelte/reactivity'
import { type Calls, Failure, type ItemChange, type Key, post, type Session } from './api'
import { environment, withOption } from './environment'
import { keyBytes, sh } from './format'
import { renewal } from './renewal.svelte'

export type Field = {
  label: string
  value?: string
  placeholder?: string
  options?: string[]
  isOptional?: boolean
  isPassword?: boolean
  /** Makes it a field for numbers. */
  step?: string
}

/** A change that a dialog explains before it runs. `F` names the fields of its form. */
export type Action<F extends string = string> = {
  title: string
  text?: string
  button: string
  isDangerous?: boolean
  /** Whether it changes the cluster itself, whatever the environment. */
  isClusterWide?: boolean
  fields?: Record<F, Field>
  changes?: ItemChange[] | Promise<ItemChange[]>
  /** Returns the command that does the same. */
  command?(values: Record<F, string>): string
  /** Whether the user may repeat it with `force` after the error `REJECTED`. */
  canForce?: boolean
  run(values: Record<F, string>, force: boolean): unknown
  /** The message after a success. */
  done?: string
}

class App {
  /** The part of the address after `#`. It never reaches a server's log. */
  hash = $state(location.hash)
  page = $derived(this.hash.replace(/^#\/?|\?.*/g, '') || 'overview')
  params = $derived(new URLSearchParams(this.hash.replace(/^[^?]*/, '')))
  session = $state.raw<Session>()
  /** The environments that the user may read; undefined until they are known. */
  environments = $state.raw<string[]>()
  /** While this is false, no page mentions environments. */
  hasEnvironments = $derived(!!this.environments?.length || !!environment())
  needsLogin = $state(false)
  loginFailure = $state.raw<Failure>()
  isVisible = $state(!document.hidden)
  /** Pages request nothing while this is false. */
  isActive = $derived(this.isVisible && !this.needsLogin)
  mayAdminister = $derived(!!this.session?.is_root && !this.session.is_read_only)
  action = $state.raw<Action>()
  /** The last completed action. Pages read their data again when it changes. */
  completed = $state.raw({ message: '' })
  /** Set while the cluster doesn't confirm what the pages show. */
  stale = $state.raw<{ sinceMs: number; reason: string }>()
  /** Grows when it responds again. Pages then give up their pending calls, and read their data again. */
  recoveries = $state(0)
  isSearching = $state(false)
  now = $state(Date.now())
}

export const app = new App()

export type KeyDraft = { text: string; isHex: boolean; basedOn: number }
export type ConfigDraft = {
  items: Map<string, string | null>
  schema?: string
  basedOn: number
  typed?: { message: string; readers: string }
}

/** Unsaved edits. They outlast a change of the page and a login, and stay in memory because they may hold secrets. */
export const drafts = { keys: new SvelteMap<Key, KeyDraft>(), configs: new SvelteMap<string, ConfigDraft>() }

export async function call<N extends keyof Calls>(
  name: N,
  args: Calls[N][0],
  signal?: AbortSignal,
): Promise<Calls[N][1]> {
  const session = app.session
  const send = () => post(name, { ...args, readable: session?.readable }, signal)
  try {
    return await send().catch(async (error) => {
      const { code, maybeApplied } = Failure.of(error)
      if (code !== 'AUTH_FAILED' || maybeApplied || !renewal.key) throw error
      // Even if this fails, the cookie may be newer than the one with which a long call began.
      await renewal.run()
      return send()
    })
  } catch (error) {
    // A late response to a call from before the last login must not request another one.
    if (Failure.of(error).code === 'AUTH_FAILED' && session === app.session) app.needsLogin = true
    throw error
  }
}

export function confirm<F extends string = never>(action: Action<F>) {
  app.action = action
}

export function confirmForCluster<F extends string = never>(action: Action<F>) {
  confirm({ ...action, isClusterWide: true })
}

/** Returns a command that works where the page does, whichever environment the user's shell has selected. */
export const inEnvironment = (command: string) =>
  app.hasEnvironments ? withOption(command, sh`--environment ${environment()} `) : command

export function link(page: string, params: Record<string, string | number | null | undefined> = {}): string {
  const given = Object.entries(params).flatMap(([name, value]) => (value ? [[name, String(value)]] : []))
  return `#/${page}${given.length ? '?' : ''}${String(new URLSearchParams(given)).replaceAll('%2F', '/')}`
}

/** Returns the current address with other parameters. */
export function here(params: Parameters<typeof link>[1]): string {
  return link(app.page, { ...Object.fromEntries(app.params), ...params })
}

/** A parameter of the address, for `bind:value`. A change adds no entry to the browser's history. */
export function param(name: string) {
  return {
    get value() {
      return app.params.get(name) ?? ''
    },
    set value(value) {
      history.replaceState(null, '', (app.hash = here({ [name]: value })))
    },
  }
}

/** Returns whether to offer a change of this key. The store decides whether it succeeds. */
export function mayWrite(key: Key): boolean {
  if (!app.session || app.session.is_read_only) return false
  const covers = (start: Key, end: Key | null) =>
    keyBytes(start) <= keyBytes(key) && (end === null || keyBytes(key) < keyBytes(end))
  return app.session.writable?.some(({ start, end }) => covers(start, end)) ?? true
}
