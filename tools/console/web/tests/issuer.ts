/** A real OpenID Connect provider in the process of the test, and a proxy that terminates TLS. */

import { execFileSync } from 'node:child_process'
import { generateKeyPairSync } from 'node:crypto'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { type IncomingMessage, request, type RequestListener, type ServerResponse } from 'node:http'
import { createServer } from 'node:https'
import type { AddressInfo } from 'node:net'
import Provider from 'oidc-provider'
import type { Stage } from './stage'

/** Another site than the console's, so that the browser withholds strict cookies on the way back. */
const ISSUER_HOST = '127.0.0.1'
const HOUR_SECONDS = 3600
const ARTIFACTS = ['AccessToken', 'DeviceCode', 'Grant', 'Interaction', 'RefreshToken', 'Session']
const CLIENT_ID = 'folkmoot'

/** Serves HTTPS until the test ends, and returns the origin. The authority is in the file `NAME.crt`. */
async function serve(stage: Stage, name: string, host: string, listener: RequestListener) {
  const files = `-keyout ${name}.key -out ${name}.crt -subj /CN=${name} -addext subjectAltName=IP:${host}`
  const line = `req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 ${files}`
  execFileSync('openssl', line.split(' '), { cwd: stage.folder, stdio: 'pipe' })

  const read = (extension: string) => readFileSync(`${stage.folder}/${name}.${extension}`)
  // A timeout could close an idle connection just as a client reuses it.
  const server = createServer({ key: read('key'), cert: read('crt'), keepAliveTimeout: 0 }, listener).listen(0, host)
  await once(server, 'listening')
  stage.hosts.add(host)
  stage.cleanups.push(() => server.close().closeAllConnections())
  return `https://${host}:${(server.address() as AddressInfo).port}`
}

/** Starts a proxy that serves consoles below a prefix, and returns its address. `choose` selects a path's origin. */
export async function proxy(stage: Stage, choose: (path: string) => string) {
  const origin = await serve(stage, 'proxy', stage.host, (incoming, outgoing) => {
    const path = incoming.url!.replace('/store', '')
    const passed = request(choose(path) + path, { method: incoming.method, headers: incoming.headers }, (response) =>
      response.pipe(outgoing.writeHead(response.statusCode!, response.headers)),
    )
    incoming.pipe(passed.on('error', () => outgoing.destroy()))
  })
  return `${origin}/store`
}

export class Issuer {
  url = ''
  idTokenSeconds = HOUR_SECONDS
  /** Replaces all responses while it is set. */
  fault?: RequestListener
  /** The responses of the token endpoint, and the number of its refusals of a code or a refresh token. */
  readonly grants: { id_token: string; refresh_token?: string }[] = []
  invalidGrants = 0
  provider!: Provider

  /** With a `secret`, it grants a refresh token only after a request for consent, as Google does. */
  constructor(
    readonly name: string,
    private readonly secret?: string,
  ) {}

  /** Starts the provider, and returns its entry for `--issuers-file`. */
  async start(stage: Stage, consoles: string[]) {
    this.url = await serve(stage, this.name, ISSUER_HOST, (request, response) => {
      if (this.fault) this.fault(request, response)
      else if (request.url!.startsWith('/interaction/')) void this.interact(request, response)
      else void this.provider.callback()(request, response)
    })

    const key = generateKeyPairSync('ec', { namedCurve: 'P-256' }).privateKey.export({ format: 'jwk' })
    this.provider = new Provider(this.url, {
      clients: [
        {
          client_id: CLIENT_ID,
          client_secret: this.secret,
          token_endpoint_auth_method: this.secret ? 'client_secret_post' : 'none',
          id_token_signed_response_alg: 'ES256',
          grant_types: ['authorization_code', 'refresh_token', 'urn:ietf:params:oauth:grant-type:device_code'],
          redirect_uris: consoles.map((address) => `${address}/console/login/${this.name}`),
        },
      ],
      jwks: { keys: [key] },
      cookies: { keys: ['test'], names: { session: `session-${this.name}` } },
      findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub }) }),
      issueRefreshToken: (_context, _client, code) => !this.secret || code.scopes.has('offline_access'),
      // A second use of a refresh token revokes the whole login.
      rotateRefreshToken: true,
      ttl: { IdToken: () => this.idTokenSeconds, ...Object.fromEntries(ARTIFACTS.map((name) => [name, HOUR_SECONDS])) },
      // The provider's own pages would load fonts from the internet.
      renderError: (context, error) => void (context.body = error),
      features: {
        devInteractions: { enabled: false },
        revocation: { enabled: true },
        deviceFlow: {
          enabled: true,
          userCodeInputSource: (context, form) => void (context.body = form),
          userCodeConfirmSource: (context, form) =>
            void (context.body = `${form}<button form="op.deviceConfirmForm">Confirm</button>`),
          successSource: (context) => void (context.body = '<p>Done</p>'),
        },
      },
    })
    // Commands return to a free port.
    const loopback = new RegExp(`^http://localhost:\\d+/login/${this.name}$`)
    this.provider.Client.prototype.redirectUriAllowed = function (uri) {
      return loopback.test(uri) || this.redirectUris!.includes(uri)
    }
    this.provider.on('grant.success', (context) => this.grants.push(context.body as never))
    this.provider.on('grant.error', (_, { message }) => message === 'invalid_grant' && this.invalidGrants++)
    // The default would add five seconds to each login.
    this.provider.on('device_authorization.success', (context) => Object.assign(context.body!, { interval: 1 }))

    return {
      name: this.name,
      issuer: this.url,
      'client-id': CLIENT_ID,
      ...(this.secret && { 'public-client-secret': this.secret, 'authorization-params': { prompt: 'consent' } }),
      'ca-file': `${stage.folder}/${this.name}.crt`,
      scopes: ['openid', 'offline_access'],
      rules: [{ claims: { sub: 'ada' }, roles: ['team'] }],
    }
  }

  /** Shows a button for each person, and one that cancels. */
  private async interact(request: IncomingMessage, response: ServerResponse) {
    const accountId = new URL(request.url!, this.url).searchParams.get('as')
    if (!accountId) {
      const buttons = ['ada', 'stranger', 'cancel'].map((name) => `<button name="as" value="${name}">${name}</button>`)
      return response.setHeader('content-type', 'text/html').end(`<form>${buttons.join('')}</form>`)
    }
    if (accountId === 'cancel') return this.provider.interactionFinished(request, response, { error: 'access_denied' })

    const grant = new this.provider.Grant({ accountId, clientId: CLIENT_ID })
    grant.addOIDCScope('openid offline_access')
    const result = { login: { accountId }, consent: { grantId: await grant.save() } }
    return this.provider.interactionFinished(request, response, result)
  }
}
