// A primary that replaces each worker on SIGHUP, as soon as the new one listens: `node reloading_cluster.test.mjs WORKERS`.

import cluster from 'node:cluster'

cluster.setupPrimary({ exec: 'supervised.test.mjs' })
for (let count = Number(process.argv[2]); count > 0; count--) cluster.fork()

cluster.on('exit', (worker) => worker.exitedAfterDisconnect || cluster.fork())
process.on('SIGHUP', () => {
  for (const old of Object.values(cluster.workers)) cluster.fork().once('listening', () => old.process.kill())
})
process.on('SIGTERM', () => {
  for (const worker of Object.values(cluster.workers)) worker.process.kill()
})
