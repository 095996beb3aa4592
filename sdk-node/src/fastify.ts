/** The plugin for Fastify 5. */

import type { FastifyInstance } from 'fastify'
import { kind } from './call.js'
import { Lifecycle } from './lifecycle.js'
import { useFrameworkLogger } from './log.js'

/** Options of {@link fastifyFolkmoot}. */
export interface FastifyFolkmootOptions {
  lifecycle: Lifecycle
}

/**
 * Runs a {@link Lifecycle} with the application, and exposes it as the decorator `folkmoot`. It loads the
 * configuration before later plugins, registers once the server listens, and shuts down gracefully on SIGTERM, SIGINT
 * or `app.close()`. The log goes to Fastify's logger, unless the application has set another.
 */
export async function fastifyFolkmoot(
  app: FastifyInstance,
  { lifecycle }: FastifyFolkmootOptions,
): Promise<void> {
  if (!(lifecycle instanceof Lifecycle))
    throw new TypeError(`lifecycle must be a Lifecycle; got ${kind(lifecycle)}`)
  app.decorate('folkmoot', lifecycle)
  // If logging is off, Fastify has a stand-in without a level, which would swallow the warnings.
  if (app.log.level !== undefined) useFrameworkLogger(app.log)

  const stop = new AbortController()
  let drained: Promise<void> | undefined
  app.addHook('onListen', async () => {
    drained = new Promise((resolve) => {
      const onClosing = () => {
        resolve()
        // If the application is already closing, its own call receives any error.
        return stop.signal.aborted ? Promise.allSettled([app.close()]) : app.close()
      }
      // Fastify would only log a failed startup. As an unhandled rejection, it ends the process.
      void lifecycle.serve(app.server, { signal: stop.signal, onClosing })
    })
  })

  // Fastify already answers 503 in `preClose`, which is too late to drain. It starts doing so in an `onClose` hook
  // of its own, and these run in reverse order, so a hook that is added this late runs first.
  app.addHook('onReady', async () => {
    app.addHook('onClose', async () => {
      stop.abort()
      await drained
    })
  })
  app.addHook('onClose', () => lifecycle.close())

  await lifecycle.load()
}

// Makes the decorator visible outside the plugin, without a dependency on `fastify-plugin`.
Object.assign(fastifyFolkmoot, {
  [Symbol.for('skip-override')]: true,
  [Symbol.for('plugin-meta')]: { name: 'folkmoot', fastify: '5.x' },
})
