/** @internal Closes an HTTP server without failing a request. */

import { once } from 'node:events'
import type { Server as HttpServer, IncomingMessage, ServerResponse } from 'node:http'
import type { AddressInfo, Server, Socket } from 'node:net'
import { warn } from './log.js'

const IDLE_CHECK_INTERVAL_MS = 100

export class GracefulServer {
  /** An HTTP/2 server lacks the methods that close connections. */
  readonly #server: Server & Partial<Pick<HttpServer, 'closeIdleConnections' | 'closeAllConnections'>>
  /** Includes WebSockets and HTTP/2 connections, which `closeAllConnections` leaves open. */
  readonly #sockets = new Set<Socket>()
  /** Resolves when the server and all its connections are closed. */
  readonly closed: Promise<void>

  constructor(server: Server) {
    this.#server = server
    this.closed = new Promise((resolve) => server.once('close', resolve))
    server.on('connection', (socket) => {
      this.#sockets.add(socket)
      socket.once('close', () => this.#sockets.delete(socket))
    })
  }

  /** Waits until the server listens, and returns its address; `undefined` for a Unix socket. */
  async listening(): Promise<AddressInfo | undefined> {
    if (!this.#server.listening) await once(this.#server, 'listening')
    const address = this.#server.address()
    return typeof address === 'string' || address === null ? undefined : address
  }

  /**
   * Asks each caller to close its connection after its next response. If the server closed a busy connection
   * between two requests, the second one could already be on its way.
   */
  endKeepAlive(): void {
    this.#server.prependListener('request', (request: IncomingMessage, response: ServerResponse) => {
      if (request.httpVersionMajor === 1) response.setHeader('Connection', 'close')
    })
  }

  /** Stops accepting connections, and destroys those that are still open after `timeoutMs`. */
  close(timeoutMs: number): void {
    this.#server.close()

    // Node only closes the connections that are idle now. The others would last until their keep-alive timeout.
    const idleCheck = setInterval(() => this.#server.closeIdleConnections?.(), IDLE_CHECK_INTERVAL_MS)
    const timeout = setTimeout(() => this.#destroyConnections(), timeoutMs)
    void this.closed.then(() => {
      clearInterval(idleCheck)
      clearTimeout(timeout)
    })
  }

  #destroyConnections(): void {
    warn('connections are still open after the grace period, closing them', {
      count: `${this.#sockets.size}`,
    })
    this.#server.closeAllConnections?.()
    for (const socket of this.#sockets) socket.destroy()
  }
}
