"""A store, backends, and a caller for each HTTP client.

A caller is a process that reads one call from each line of JSON, and answers with one line.

- `service` is the one service that its client looks up. `method`, `url`, `headers` and `body` make the request.
- `chunks` is a streaming body, which fails at its end with `break_upload`.
- `first_chunk` closes the response after its first part.
- `timeout` is the client's own timeout, and `cancel` cancels the call; both are in seconds.

The answer has `status`, `body` and the final `url`, or `error` and whether that `is_own_error` of the client.
"""

import itertools
import json
import os
import ssl
import subprocess
import sys
from pathlib import Path
from typing import Any

from backends import Backend
from folkmoot.sync import Client, Registration

from harness import HANG_SECONDS, HOST, Site

CALLERS = Path(__file__).parent / "callers"
CLIENTS = ["go", "httpx", "httpx-async", "requests", "fetch", "axios"]
DEFAULTS = {"headers": {}, "body": "", "chunks": [], "break_upload": False, "first_chunk": False, "cancel": 0}


def command(client: str) -> list[str | Path]:
    if client == "go":
        return [os.environ["GO_HTTP_CALLER"]]
    if client in ("fetch", "axios"):
        return ["node", CALLERS / "caller.mjs", client]
    return [sys.executable, CALLERS / "caller.py", client]


class World:
    """The callers have a proxy in their environment, which no request for a service may use."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.member = site.member().start()
        self.client = Client(self.member.endpoint)
        site.callback(self.client.close)
        self._registrations: list[Registration] = []
        self.numbers = itertools.count()
        self.proxy = self.backend("unavailable")
        self.service_tls = self._certificate("service", ",".join(f"DNS:tls-{client}" for client in CLIENTS))
        self.address_tls = self._certificate("address", f"IP:{HOST}")

    def backend(self, behaviour: str = "ok", tls: ssl.SSLContext | None = None) -> Backend:
        backend = Backend(self.site.port(), behaviour, tls)
        self.site.callback(backend.kill)
        return backend

    def register(self, service: str, backend: Backend) -> Registration:
        port = backend.port
        self._registrations.append(
            self.client.registry().register(service, host=HOST, port=port, id=str(port), ttl=120)
        )
        return self._registrations[-1]

    def spawn(self, client: str) -> subprocess.Popen[str]:
        trusted = str(self.site.folder / "trusted.pem")
        proxy = f"http://{HOST}:{self.proxy.port}"
        env = {
            "PATH": os.environ["PATH"],
            "FOLKMOOT_ENDPOINTS": self.member.endpoint,
            "NODE_USE_ENV_PROXY": "1",
            **dict.fromkeys(["http_proxy", "https_proxy"], proxy),
            **dict.fromkeys(["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "NODE_EXTRA_CA_CERTS"], trusted),
        }
        process = subprocess.Popen(command(client), env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.site.enter_context(process)
        self.site.callback(process.kill)
        return process

    def _certificate(self, name: str, alternative_names: str) -> ssl.SSLContext:
        certificate = self.site.folder / f"{name}.pem"
        key = self.site.folder / f"{name}.key"
        request = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
        names = ["-subj", f"/CN={name}", "-addext", f"subjectAltName={alternative_names}"]
        self.site.run(*request, *names, "-out", certificate, "-keyout", key, program="openssl")
        with open(self.site.folder / "trusted.pem", "a") as trusted:
            trusted.write(certificate.read_text())

        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificate, key)
        return context


class Caller:
    """One client's view of a service. By default that is a new one, which has no instances yet."""

    def __init__(self, world: World, client: str, process: subprocess.Popen[str], service: str = "") -> None:
        self.world = world
        self.client = client
        self.service = service or f"service-{next(world.numbers)}"
        self._process = process

    def instance(self, behaviour: str = "ok", tls: ssl.SSLContext | None = None) -> Backend:
        """Starts and registers an instance. The first call sees all earlier ones."""
        backend = self.world.backend(behaviour, tls)
        self.world.register(self.service, backend)
        return backend

    def call(self, method: str = "GET", path: str = "/", scheme: str = "http", **options: Any) -> dict[str, Any]:
        url = f"{scheme}://{self.service}{path}"
        call = {**DEFAULTS, "timeout": HANG_SECONDS, "service": self.service, "method": method, "url": url, **options}
        assert self._process.stdin and self._process.stdout
        print(json.dumps(call), file=self._process.stdin, flush=True)
        return dict(json.loads(self._process.stdout.readline()))

    def failures(self, count: int, *arguments: Any, **options: Any) -> list[dict[str, Any]]:
        """Makes `count` calls, and returns the answers that aren't a 200."""
        answers = [self.call(*arguments, **options) for _ in range(count)]
        return [answer for answer in answers if answer.get("status") != 200]
