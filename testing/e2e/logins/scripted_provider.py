"""A provider that follows the standards, except where a `Script` changes one of its responses."""

import base64
import json
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, unquote_plus, urlencode, urlsplit

from harness import HOST, Site
from issuer import MISSING, Key, url64

Fields = Mapping[str, Any]
"""Changes to a JSON object. `MISSING` removes a field, and a function receives the standard value."""

CLIENT = "console"
ACCESS_TOKEN = "access"
KEY = Key("current")


@dataclass
class Reply:
    """An HTTP response."""

    body: bytes
    status: int = HTTPStatus.OK
    content_type: str = "application/json"
    location: str = ""


def as_json(fields: Fields, status: int = HTTPStatus.OK) -> Reply:
    """Returns a response with a JSON object."""
    return Reply(json.dumps(fields).encode(), status)


def changed(standard: Fields, changes: Fields) -> dict[str, Any]:
    """Applies `changes` to a copy of `standard`."""
    fields = dict(standard)
    for name, value in changes.items():
        fields[name] = value(standard.get(name)) if callable(value) else value
    return {name: value for name, value in fields.items() if value is not MISSING}


def signed(header: Fields, payload: bytes, key: Key = KEY) -> str:
    """Returns a JWT with any payload."""
    fields = changed({"alg": key.algorithm, "kid": key.name}, header)
    message = f"{url64(json.dumps(fields).encode())}.{url64(payload)}"
    return f"{message}.{url64(key.sign(message.encode()))}"


@dataclass
class Script:
    """The ways in which one provider differs from the standard."""

    settings: Fields = field(default_factory=dict)
    """Its entry in the issuers file."""
    discovery: Fields = field(default_factory=dict)
    key: Key = KEY
    """Signs the ID token."""
    jwk: Fields = field(default_factory=dict)
    """The published form of `key`."""
    earlier_keys: Sequence[Key] = ()
    header: Fields = field(default_factory=dict)
    claims: Fields = field(default_factory=dict)
    payload: Callable[[str], bytes] = str.encode
    """Encodes the JSON of the claims."""
    token: Callable[[str], str] = str
    """Changes the ID token after it is signed."""
    callback: Fields = field(default_factory=dict)
    """The query with which the browser returns."""
    device: Fields = field(default_factory=dict)
    """The response that starts the device flow."""
    polls: Sequence[Reply] = ()
    """The responses of the token endpoint before the one with tokens."""
    pause_seconds: float = 0
    """A client that polls again sooner than this is refused."""
    response: Fields = field(default_factory=dict)
    """The response with tokens."""
    encode: Callable[[Fields], Reply] = as_json
    """Encodes that response."""
    userinfo: Callable[[Fields], Reply] | None = None
    """Encodes the userinfo. If it is set, only the userinfo has the groups that the rule needs."""


class ScriptedProvider:
    """Approves every login at once. It runs until the site ends."""

    def __init__(self, site: Site, name: str, script: Script) -> None:
        self.name = name
        self.script = script
        self.polls = 0
        self.polled_at = 0.0
        self.refresh_token = "refresh"
        self.is_revoked = False
        self.nonce: object = MISSING
        provider = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                url = urlsplit(self.path)
                body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
                reply = provider.reply(url.path, dict(parse_qsl(body or url.query)), self.headers["Authorization"])
                self.send_response(reply.status)
                self.send_header("Content-Type", reply.content_type)
                if reply.location:
                    self.send_header("Location", reply.location)
                self.end_headers()
                self.wfile.write(reply.body)

            do_POST = do_GET

        server = site.enter_context(ThreadingHTTPServer((HOST, 0), Handler))
        self.url = f"http://{HOST}:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        site.callback(server.shutdown)

        rules = [{"claims": {"groups": "shop"}, "roles": ["shop"]}]
        standard = {"name": name, "issuer": self.url, "client-id": CLIENT, "rules": rules}
        self.settings = changed(standard | {"userinfo": script.userinfo is not None}, script.settings)

    def key_set(self) -> Fields:
        """Returns the published keys."""
        earlier = [key.jwk() for key in self.script.earlier_keys]
        return {"keys": [*earlier, changed(self.script.key.jwk(), self.script.jwk)]}

    def id_token(self) -> str:
        """Returns a new ID token."""
        script = self.script
        now = int(time.time())
        claims = {"iss": self.url, "aud": CLIENT, "sub": "kim", "iat": now, "exp": now + 3600, "nonce": self.nonce}
        claims |= {"at_hash": script.key.at_hash(ACCESS_TOKEN), "groups": MISSING if script.userinfo else ["shop"]}
        payload = script.payload(json.dumps(changed(claims, script.claims)))
        return script.token(signed(script.header, payload, script.key))

    def reply(self, path: str, request: Mapping[str, str], authorization: str | None) -> Reply:
        """Answers a request, whose query or form is `request`."""
        script = self.script
        needs_client = path in ("/token", "/revocation", "/device_authorization")
        if needs_client and not self._is_client(request, authorization):
            return as_json({"error": "invalid_client"}, HTTPStatus.UNAUTHORIZED)

        match path:
            case "/.well-known/openid-configuration":
                names = ["authorization", "device_authorization", "token", "userinfo", "revocation"]
                endpoints = {f"{name}_endpoint": f"{self.url}/{name}" for name in names}
                standard = {"issuer": self.settings["issuer"], "jwks_uri": f"{self.url}/keys"} | endpoints
                return as_json(changed(standard, script.discovery))
            case "/keys":
                return as_json(self.key_set())
            case "/moved":
                return Reply(b"", HTTPStatus.FOUND, location=f"{self.url}/keys")
            case "/authorization":
                self.nonce = request["nonce"]
                query = changed({"code": "code", "state": request["state"], "iss": self.url}, script.callback)
                return Reply(b"", HTTPStatus.FOUND, location=f"{request['redirect_uri']}?{urlencode(query)}")
            case "/device_authorization":
                codes = {"device_code": "device", "user_code": "WDJB-MJHT", "verification_uri": f"{self.url}/activate"}
                return as_json(changed(codes | {"expires_in": 600, "interval": 1}, script.device))
            case "/token":
                return self._tokens(request)
            case "/userinfo" if script.userinfo and authorization == f"Bearer {ACCESS_TOKEN}":
                return script.userinfo({"iss": self.url, "aud": CLIENT, "sub": "kim", "groups": ["shop"]})
            case "/revocation":
                self.is_revoked = request["token"] == self.refresh_token
                return Reply(b"")
        return Reply(b"", HTTPStatus.NOT_FOUND)

    def _is_client(self, request: Mapping[str, str], authorization: str | None) -> bool:
        expected = [CLIENT, self.settings.get("public-client-secret")]
        methods = self.script.discovery.get("token_endpoint_auth_methods_supported", ["client_secret_post"])
        if not authorization:
            may_use_form = "client_secret_post" in methods or "client_secret" not in request
            return may_use_form and [request.get("client_id"), request.get("client_secret")] == expected

        found = base64.b64decode(authorization.removeprefix("Basic ")).decode().split(":")
        return "client_secret_post" not in methods and list(map(unquote_plus, found)) == expected

    def _tokens(self, request: Mapping[str, str]) -> Reply:
        script = self.script
        if self.polls and time.monotonic() - self.polled_at < script.pause_seconds:
            return as_json({"error": "polled_too_soon"}, HTTPStatus.BAD_REQUEST)
        self.polled_at = time.monotonic()
        if self.polls < len(script.polls):
            self.polls += 1
            return script.polls[self.polls - 1]

        if request["grant_type"] == "refresh_token" and request.get("refresh_token") != self.refresh_token:
            return as_json({"error": "invalid_grant"}, HTTPStatus.BAD_REQUEST)
        tokens = {"access_token": ACCESS_TOKEN, "id_token": self.id_token(), "refresh_token": f"{self.refresh_token}+"}
        response = changed(tokens | {"token_type": "Bearer", "expires_in": 3600}, script.response)
        self.refresh_token = response.get("refresh_token") or self.refresh_token
        return script.encode(response)
