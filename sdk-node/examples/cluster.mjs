import cluster from 'node:cluster'

if (cluster.isPrimary) {
  const workers = () => Object.values(cluster.workers ?? {})
  const stop = () => {
    for (const worker of workers()) worker?.process.kill('SIGTERM')
  }
  const reload = () => {
    for (const old of workers()) cluster.fork().once('listening', () => old?.process.kill('SIGTERM'))
  }
  process.on('SIGTERM', stop).on('SIGINT', stop).on('SIGHUP', reload)
  cluster.fork()
  cluster.fork()
} else {
  await import('./fastify.mjs')
}
