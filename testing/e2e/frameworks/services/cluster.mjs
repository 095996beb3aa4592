// Supervises the Fastify workers, as uvicorn and gunicorn do theirs: `node cluster.mjs PORT WORKERS`.

import cluster from 'node:cluster'

const replace = () => cluster.fork()

cluster.setupPrimary({ exec: 'fastify_service.mjs' })
for (let count = Number(process.argv[3]); count > 0; count--) cluster.fork()
cluster.on('exit', replace)

process.on('SIGTERM', () => {
  cluster.off('exit', replace)
  for (const worker of Object.values(cluster.workers)) worker.process.kill()
})
