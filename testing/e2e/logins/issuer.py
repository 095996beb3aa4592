"""An issuer for the tests of logins. PyJWT encodes its keys, so that they do not share a mistake with the member."""

import base64
import hashlib
import http.client
import json
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import jwt
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from harness import HANG_SECONDS, HOST, b64, until
from member_calls import refusal

ROOT_LOGIN = "--user=root:secret"
SUBJECT = "system:serviceaccount:shop:web"
MISSING = object()
"""As the value of a claim or of a field of the header, removes it."""
CURVES = {"ES256": ec.SECP256R1, "ES384": ec.SECP384R1, "ES512": ec.SECP521R1}
ALGORITHMS = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "EdDSA", *CURVES]


def url64(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


class Key:
    def __init__(self, name, algorithm="ES256"):
        self.name = name
        self.algorithm = algorithm
        if algorithm in CURVES:
            self.private = ec.generate_private_key(CURVES[algorithm]())
        elif algorithm == "EdDSA":
            self.private = ed25519.Ed25519PrivateKey.generate()
        else:
            self.private = rsa.generate_private_key(65537, 2048)

    def jwk(self):
        fields = jwt.get_algorithm_by_name(self.algorithm).to_jwk(self.private.public_key(), as_dict=True)
        return fields | {"kid": self.name, "alg": self.algorithm}

    def at_hash(self, access_token):
        bits = "512" if self.algorithm == "EdDSA" else self.algorithm[2:]
        digest = hashlib.new(f"sha{bits}", access_token.encode()).digest()
        return url64(digest[: len(digest) // 2])

    def sign(self, message):
        return jwt.get_algorithm_by_name(self.algorithm).sign(message, self.private)


class Issuer:
    """Serves a discovery document and `keys` until the site ends."""

    def __init__(self, site, name="k8s"):
        self.name = name
        self.keys = [Key("first")]
        self.body = None
        """Replaces the key set in responses."""
        self.responds = threading.Event()
        self.responds.set()
        self.fetch_times = []
        self.userinfo = {}
        """The claims for each valid access token."""
        issuer = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                issuer.responds.wait(HANG_SECONDS)
                claims = issuer.userinfo.get(self.headers.get("Authorization", "").removeprefix("Bearer "))
                is_userinfo = self.path == "/userinfo"
                self.send_response(401 if is_userinfo and claims is None else 200)
                self.end_headers()
                self.wfile.write(json.dumps(claims).encode() if is_userinfo else issuer.response(self.path))

        server = site.enter_context(ThreadingHTTPServer((HOST, 0), Handler))
        self.url = f"http://{HOST}:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        site.callback(server.shutdown)
        site.callback(self.responds.set)

    def response(self, path):
        if path != "/keys":
            endpoints = {"jwks_uri": f"{self.url}/keys", "userinfo_endpoint": f"{self.url}/userinfo"}
            return json.dumps({"issuer": self.url} | endpoints).encode()
        self.fetch_times.append(time.monotonic())
        return self.body or json.dumps({"keys": [key.jwk() for key in self.keys]}).encode()

    def settings(self):
        rules = [
            {"claims": {"sub": "system:serviceaccount:shop:*"}, "roles": ["shop"]},
            {"claims": {"realm": {"groups": "platform"}}, "roles": ["root"]},
            {"claims": {"email": "*@example.com"}, "roles": ["shop"]},
        ]
        return {"name": self.name, "issuer": self.url, "audience": "folkmoot", "client-id": "console", "rules": rules}

    def token(self, key=None, header=None, sign=None, **changes):
        key = key or self.keys[-1]
        now = int(time.time())
        claims = {"iss": self.url, "aud": ["folkmoot"], "sub": SUBJECT, "iat": now, "exp": now + 3600} | changes
        parts = []
        for fields in {"alg": key.algorithm, "kid": key.name} | (header or {}), claims:
            present = {name: value for name, value in fields.items() if value is not MISSING}
            parts.append(url64(json.dumps(present).encode()))
        signed = ".".join(parts)
        return f"{signed}.{url64((sign or key.sign)(signed.encode()))}"


def start(site, *issuers, count=1, flags=()):
    """Starts members that trust issuers with these settings, with the user `root` and the role `shop`."""
    return start_with_file(site, json.dumps({"issuers": issuers}), count, flags)


def start_with_file(site, issuers_file, count=1, flags=()):
    """Like `start`, with the text of the issuers file."""
    (site.folder / "issuers.yaml").write_text(issuers_file)
    (site.folder / "password").write_text("secret")
    (site.folder / "users.json").write_text(json.dumps({"root": {"password-file": "password"}}))
    members = site.cluster(count, flags=["--issuers-file=issuers.yaml", "--auth-file=users.json", "--bcrypt-cost=4"])
    for member in members:
        member.flags += flags
        member.launch()
    for member in members:
        member.ready(lambda: member.call("auth/status"))

    members[0].run(ROOT_LOGIN, "role", "add", "shop")
    members[0].run(ROOT_LOGIN, "role", "grant-permission", "shop", "readwrite", "shop/", "--prefix")
    return members


def log_in(member, password, name="k8s"):
    """Returns the token of a login. Retries, because the member may still be fetching the keys."""
    return until(lambda: member.call("auth/authenticate", name=name, password=password))["token"]


def login_refusal(member, password, name="k8s"):
    return refusal(member, "auth/authenticate", name=name, password=password)


def open_watch(member, token):
    """Returns the response of a watch that the member has created."""
    connection = http.client.HTTPConnection(member.endpoint, timeout=HANG_SECONDS)
    member.site.callback(connection.close)
    request = json.dumps({"create_request": {"key": b64("shop/a")}})
    connection.request("POST", "/v3/watch", request, {"Authorization": token})
    response = connection.getresponse()
    assert "canceled" not in json.loads(response.readline())["result"]
    return response
