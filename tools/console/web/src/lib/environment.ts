/**
 * The environment that the page works in. It is in the query of the address, so all links keep it, and a change loads
 * the page again: no draft, dialog or response can pass from one environment to another.
 */

const PARAMETER = 'environment'
/** Commands that ignore the environment. */
const OF_CLUSTER = /^folkmoot (alarm|auth|member|move-leader|serve|snapshot|token|user|role (add|delete|list)) /

/** Returns the name; empty outside environments. */
export const environment = () => new URLSearchParams(location.search).get(PARAMETER) ?? ''

/** Returns the query that selects an environment. */
export const queryOf = (name: string) => (name ? `?${new URLSearchParams({ [PARAMETER]: name })}` : '')

/** Returns the address of a page, which begins with `#`, in an environment. */
export const linkInto = (name: string, page: string) => (name === environment() ? page : `./${queryOf(name)}${page}`)

/** Returns the prefix that the cluster sees before the keys of this environment. */
export const keyPrefix = () => (environment() ? `.folkmoot/environments/${environment()}/` : '')

/** Returns a command with `option` added, unless it needs none or already selects an environment. */
export function withOption(command: string, option: string): string {
  const needsOption = !OF_CLUSTER.test(command) && !command.startsWith('folkmoot --environment')
  return needsOption ? command.replace(/^folkmoot /, () => `folkmoot ${option}`) : command
}
