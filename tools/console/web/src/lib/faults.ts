/** Finds the places of the SDK's complaints about a configuration. */

/** A complaint about one item: at the value below `path`, or else in `line`. */
export type Fault = { message: string; path: string[]; line?: number }

/** Splits an error of `config/preview`, each part of which ends with `path="…"`, and returns the parts about `item`. */
export function faultsOf(error: string, item: string): Fault[] {
  const place = item.replace(/\.(json|ya?ml|toml|properties|env|txt)$/i, '').replace(/(^|\/)_$/, '')
  const parts = error
    .replace('configuration violates the schema: ', '')
    .matchAll(/(.*?) path="((?:[^"\\]|\\.)*)"(?:; |$)/gsy)
  return [...parts].flatMap(([, message = '', path = '']) => {
    if (path === item) return [{ message, path: [], line: Number(message.match(/line[= ](\d+)/)?.[1] ?? 1) }]
    const isInside = !place || `${path}/`.startsWith(`${place}/`)
    return isInside ? [{ message, path: path.slice(place.length).split('/').filter(Boolean) }] : []
  })
}
