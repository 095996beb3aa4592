"""Imitations of hosted providers, written from their documentation and from bug reports against other clients.

Each is as strict as the real one is known to be. None reads its settings from the guide's issuers file, so a mistake
in that file fails the tests.
"""

import hashlib
import json
import secrets
import threading
import time
from dataclasses import dataclass
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlencode, urlsplit

import jwt
from issuer import Key, url64

from harness import HOST

LOGIN_PAGE = '<form method="post" action=""></form>'
DEVICE_GRANT = "urn:ietf:params:oauth:grant-type:device_code"
LIFETIME_SECONDS = 3600


class OAuthError(Exception):
    """Has the arguments `error` and `error_description`."""


def require(condition, error, description):
    if not condition:
        raise OAuthError(error, description)


@dataclass
class Grant:
    request: dict
    person: str | None = None

    @property
    def scopes(self):
        return set(self.request["scope"].split())


class Provider:
    """What the imitations have in common. `people` maps each login name to its claims."""

    path = ""
    client_id = None
    client_secret = None
    scopes = frozenset({"openid", "email", "profile", "offline_access"})
    token_type = "JWT"
    refresh_token_bytes = 32
    rotates_refresh_tokens = True

    def __init__(self, site, people=None):
        self.people = people
        self.key = Key("current", "RS256")
        self.redirect_uris = []
        self.renewals = 0
        self.codes = {}
        self.access_tokens = {}
        self.refresh_tokens = {}
        self.device_grant = None

        server = site.enter_context(ThreadingHTTPServer((HOST, 0), Handler))
        server.provider = self
        self.origin = f"http://{HOST}:{server.server_port}"
        self.url = self.origin + self.path
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        site.callback(server.shutdown)

    def discovery(self):
        names = ["authorization", "device_authorization", "token", "userinfo", "revocation"]
        return {f"{name}_endpoint": f"{self.origin}/{name}" for name in names} | {
            "issuer": self.url,
            "jwks_uri": f"{self.origin}/keys",
            "scopes_supported": sorted(self.scopes),
            "code_challenge_methods_supported": ["S256"],
        }

    def jwk(self):
        fields = self.key.jwk() | {"use": "sig"}
        del fields["key_ops"]
        return fields

    def sign(self, claims):
        now = int(time.time())
        standard = {"iss": self.url, "aud": self.client_id, "iat": now, "exp": now + LIFETIME_SECONDS}
        header = {"kid": self.key.name, "typ": self.token_type}
        return jwt.encode(standard | claims, self.key.private, self.key.algorithm, header)

    def start_grant(self, request, person=None):
        grant = Grant(request, person)
        require(request["client_id"] == self.client_id, "invalid_client", "unknown client")
        require(grant.scopes <= self.scopes, "invalid_scope", "unknown scope")
        return grant

    def authorize(self, request, person):
        """Returns the URL to which the browser goes back."""
        require(request["redirect_uri"] in self.redirect_uris, "invalid_request", "redirect_uri is not registered")
        code = secrets.token_urlsafe()
        self.codes[code] = self.start_grant(request, person)
        return request["redirect_uri"] + "?" + urlencode({"code": code, "state": request["state"]})

    def authorize_device(self, request):
        self.device_grant = self.start_grant(request)
        codes = {"device_code": secrets.token_urlsafe(), "user_code": "WDJBKXHT"}
        return codes | {"verification_uri": f"{self.origin}/activate", "expires_in": 600, "interval": 1}

    def redeem(self, form):
        """Returns the grant that a request to the token endpoint proves."""
        require(form.get("client_id") == self.client_id, "invalid_client", "unknown client")
        require(form.get("client_secret") == self.client_secret, "invalid_request", "client_secret is missing or wrong")

        if form["grant_type"] == DEVICE_GRANT:
            require(self.device_grant.person, "authorization_pending", "not confirmed yet")
            return self.device_grant

        if form["grant_type"] == "refresh_token":
            grant = self.refresh_tokens.get(form["refresh_token"])
            require(grant, "invalid_grant", "refresh token is unknown or used")
            if self.rotates_refresh_tokens:
                del self.refresh_tokens[form["refresh_token"]]
            self.renewals += 1
            return grant

        grant = self.codes.pop(form["code"])
        challenge = url64(hashlib.sha256(form["code_verifier"].encode()).digest())
        require(challenge == grant.request["code_challenge"], "invalid_grant", "wrong code_verifier")
        require(form["redirect_uri"] == grant.request["redirect_uri"], "invalid_grant", "wrong redirect_uri")
        return grant

    def tokens(self, form):
        grant = self.redeem(form)
        access_token = secrets.token_urlsafe()
        self.access_tokens[access_token] = grant

        claims = self.id_claims(grant, access_token)
        if form["grant_type"] == "authorization_code":
            claims["nonce"] = grant.request["nonce"]
        response = {"token_type": "Bearer", "access_token": access_token, "id_token": self.sign(claims)}

        is_first = form["grant_type"] != "refresh_token"
        if self.is_renewable(grant) and (is_first or self.rotates_refresh_tokens):
            response["refresh_token"] = secrets.token_urlsafe(self.refresh_token_bytes)
            self.refresh_tokens[response["refresh_token"]] = grant
        return response

    def is_renewable(self, grant):
        return "offline_access" in grant.scopes

    def claims(self, grant):
        """Returns those of the person's claims that the scopes allow."""
        scope_of = {"email": "email", "preferred_username": "profile", "groups": "groups"}
        claims = {"sub": url64(grant.person.encode())} | self.people[grant.person]
        return {name: value for name, value in claims.items() if scope_of.get(name, "openid") in grant.scopes}

    def id_claims(self, grant, access_token):
        return self.claims(grant) | {"at_hash": self.key.at_hash(access_token)}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        provider = self.server.provider
        match urlsplit(self.path).path:
            case path if path == f"{provider.path}/.well-known/openid-configuration":
                self.respond(provider.discovery())
            case "/keys":
                self.respond({"keys": [provider.jwk()]})
            case "/authorization" | "/activate":
                self.respond(LOGIN_PAGE)
            case "/userinfo":
                grant = provider.access_tokens[self.headers["Authorization"].removeprefix("Bearer ")]
                self.respond(provider.claims(grant))
            case _:
                self.send_error(HTTPStatus.NOT_FOUND)

    def do_POST(self):
        provider = self.server.provider
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers["Content-Length"]))
        form = dict(parse_qsl(body.decode(), keep_blank_values=True))
        try:
            match url.path:
                case "/authorization":
                    location = provider.authorize(dict(parse_qsl(url.query)), form["username"])
                    self.respond("", HTTPStatus.FOUND, location)
                case "/device_authorization":
                    self.respond(provider.authorize_device(form))
                case "/activate":
                    provider.device_grant.person = form["username"]
                    self.respond("")
                case "/token":
                    self.respond(provider.tokens(form))
                case "/revocation":
                    del provider.refresh_tokens[form["token"]]
                    self.respond("")
        except OAuthError as refusal:
            error, description = refusal.args
            status = HTTPStatus.UNAUTHORIZED if error == "invalid_client" else HTTPStatus.BAD_REQUEST
            self.respond({"error": error, "error_description": description}, status)

    def respond(self, content, status=HTTPStatus.OK, location=None):
        is_page = isinstance(content, str)
        self.send_response(status)
        self.send_header("Content-Type", "text/html" if is_page else "application/json; charset=utf-8")
        if location:
            self.send_header("Location", location)
        self.end_headers()
        self.wfile.write((content if is_page else json.dumps(content)).encode())


class Entra(Provider):
    """Has long refresh tokens and keys without `alg`, and advertises neither PKCE nor revocation.

    https://learn.microsoft.com/en-us/entra/identity-platform/optional-claims-reference
    """

    heading = "Microsoft Entra ID"
    tenant = "11111111-2222-3333-4444-555555555555"
    path = f"/{tenant}/v2.0"
    client_id = "66666666-7777-8888-9999-000000000000"
    refresh_token_bytes = 1500

    def discovery(self):
        document = super().discovery()
        del document["revocation_endpoint"], document["code_challenge_methods_supported"]
        return document

    def jwk(self):
        fields = super().jwk() | {"issuer": self.url, "cloud_instance_name": "microsoftonline.com"}
        del fields["alg"]
        return fields

    def id_claims(self, grant, access_token):
        return {"tid": self.tenant, "ver": "2.0"} | self.claims(grant)


class Google(Provider):
    """Requires a secret despite PKCE, rejects `offline_access`, and keeps the device flow for televisions.

    https://developers.google.com/identity/protocols/oauth2/web-server#offline
    https://github.com/int128/kubelogin/issues/405
    """

    heading = "Google"
    client_id = "1234567890-example.apps.googleusercontent.com"
    client_secret = "GOCSPX-example"
    scopes = Provider.scopes - {"offline_access"}
    rotates_refresh_tokens = False

    def authorize_device(self, request):
        raise OAuthError("invalid_client", "Invalid client type.")

    def is_renewable(self, grant):
        # Without the prompt, only a person's very first login to a web client gets a refresh token.
        return grant.request.get("access_type") == "offline" and grant.request.get("prompt") == "consent"

    def id_claims(self, grant, access_token):
        return {"azp": self.client_id, "email_verified": True} | super().id_claims(grant, access_token)


class Okta(Provider):
    """The org authorization server, which returns groups only from its userinfo endpoint.

    https://github.com/int128/kubelogin/issues/250
    """

    heading = "Okta"
    client_id = "0oa1example2client3id"
    scopes = Provider.scopes | {"groups"}
    token_type = None

    def id_claims(self, grant, access_token):
        claims = super().id_claims(grant, access_token)
        claims.pop("groups", None)
        return claims


class GitHub(Provider):
    """Has no flows, and signs a token with any audience for any job."""

    heading = "GitHub Actions"

    def discovery(self):
        return {"issuer": self.url, "jwks_uri": f"{self.origin}/keys", "response_types_supported": ["id_token"]}

    def job_token(self, **changes):
        """Returns the token of a push to `main` in the guide's repository, with these claims changed."""
        claims = {
            "aud": "https://store.example.com",
            "repository": "acme/shop",
            "repository_id": "123456789",
            "repository_owner_id": "9876543",
            "ref": "refs/heads/main",
            "event_name": "push",
        } | changes
        context = "pull_request" if claims["event_name"].startswith("pull_request") else f"ref:{claims['ref']}"
        return self.sign({"sub": f"repo:{claims['repository']}:{context}"} | claims)
