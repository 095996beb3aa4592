import cluster from 'node:cluster'

if (cluster.isPrimary) {
  const workers = [cluster.fork(), cluster.fork()]
  const stop = () => {
    for (const worker of workers) worker.process.kill('SIGTERM')
  }
  process.on('SIGTERM', stop).on('SIGINT', stop)
} else {
  await import('./fastify.mjs')
}
