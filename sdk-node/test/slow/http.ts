import { once } from 'node:events'
import { type Agent, get, type IncomingMessage } from 'node:http'
import { text } from 'node:stream/consumers'

/** Sends a GET request without retries. Without an agent, it uses a new connection. */
export async function request(url: string, agent: Agent | false = false) {
  const [response] = (await once(get(url, { agent }), 'response')) as [IncomingMessage]
  return { status: response.statusCode, connection: response.headers.connection, body: await text(response) }
}
