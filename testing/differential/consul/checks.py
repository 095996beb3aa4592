"""Cases with running checks.

No verdict depends on the speed of the machine. A status is read while the next probe waits for its response, so it
follows from exactly the earlier responses. Times are only compared with lower limits.
"""

import asyncio
import contextlib
import functools
import ssl
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

import grpc
from answers import STATUSES, resolve
from sides import HOST, index_of, read_head

SCHEDULE = {"Interval": "1s", "Timeout": "10m"}
CLOSED = f"{HOST}:1"
DEREGISTER_SECONDS_MIN = 60
TIMEOUT_SECONDS_DEFAULT = 10


def response(status, headers=""):
    return f"HTTP/1.1 {status} X\r\n{headers}Connection: close\r\nContent-Length: 0\r\n\r\n"


AWKWARD_RESPONSES = {
    **{f"status {status}": response(status) for status in (200, 204, 299, 300, 302, 304, 401, 404, 429, 500, 503)},
    "no response": "",
    "another protocol": "-ERR unknown command\r\n",
    "HTTP/1.0": "HTTP/1.0 200 OK\r\n\r\nfine",
    "no reason phrase": "HTTP/1.1 200\r\n\r\n",
    "bare line feeds": "HTTP/1.1 200 OK\nA: b\n\n",
    "half a head": "HTTP/1.1 200 OK\r\nA: b",
    "half a body": "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nfine",
    "a broken chunk": "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
    "a large body": "HTTP/1.1 200 OK\r\n\r\n" + "x" * 100_000,
    "an interim response": "HTTP/1.1 103 Early Hints\r\n\r\n" + response(200),
    "a folded header": response(200, "A: b\r\n c\r\n"),
    "a space before the colon": response(200, "A : b\r\n"),
    "many headers": response(200, "A: b\r\n" * 200),
    "over 256 headers": response(200, "A: b\r\n" * 300),
    "a redirect to a closed port": response(302, f"Location: http://{CLOSED}/\r\n"),
    "a redirect to another scheme": response(302, f"Location: ftp://{CLOSED}/\r\n"),
}


class Backend(contextlib.AsyncExitStack):
    """An HTTP server that responds only when the case does."""

    def __init__(self, run):
        super().__init__()
        self.run = run

    async def __aenter__(self):
        self.connections = asyncio.Queue()
        server = await asyncio.start_server(self.on_connection, HOST, 0)
        self.callback(server.close)
        # The check ends first, so that it never probes the next owner of the port.
        self.push_async_callback(self.run.clean_up)
        self.port = server.sockets[0].getsockname()[1]
        self.url = f"http://{HOST}:{self.port}"
        return self

    def on_connection(self, reader, writer):
        self.callback(writer.close)
        self.connections.put_nowait((reader, writer))

    async def next_request(self):
        self.reader, self.writer = await self.connections.get()
        words, headers = await read_head(self.reader)
        headers = {name: value.replace(f":{self.port}", ":PORT") for name, value in headers.items()}
        return {"method": words[0], "path": words[1], **headers}

    def respond(self, text):
        self.writer.write(text.encode())
        self.writer.close()


async def register(run, check):
    return await run.register({"Name": run.name, "Address": "10.0.0.1", "Check": check})


def statuses(checks):
    return " ".join(check["Status"] for check in checks.body)


async def current_status(run):
    # This request changes nothing, but returns only when the catalog has the agent's state.
    await run.side.send("PUT", f"agent/service/maintenance/{run.name}?enable=false")
    return statuses(await run.side.read(f"health/checks/{run.name}?consistent"))


async def status_after(run, old):
    """Waits until the status is no longer `old`. The result is empty if the instance is gone."""
    index = 0
    while True:
        result = await run.side.read(f"health/service/{run.name}?index={index}")
        status = " ".join(check["Status"] for row in result.body for check in row["Checks"] if check["ServiceID"])
        if status != old:
            return status
        index = index_of(result)


async def history(run):
    """Fails and recovers, and notes the status after each probe."""
    options = run.some(Status=STATUSES, FailuresBeforeCritical=[0, 1, 2, 3], SuccessBeforePassing=[0, 1, 2, 3])
    results = []
    for _ in range(run.random.randint(3, 6)):
        results += [run.pick(200, 200, 503, 503, 429)] * run.pick(1, 1, 2, 3)

    async with Backend(run) as backend:
        if not await register(run, {"HTTP": backend.url, **SCHEDULE, **options}):
            return
        for count, result in enumerate(results):
            if count:
                backend.respond(response(result))
            await backend.next_request()
            run.note("check", {"Status": await current_status(run)}, f"{options} after {results[1 : count + 1]}")
        await resolve(run, f"{run.name}.service.consul", "A", situations=["a registered service"])


async def awkward(run):
    """Redirects a probe, and ends it with an awkward response. Notes its requests, and the status."""
    name = run.pick(*AWKWARD_RESPONSES)
    headers = [{"X-A": ["1", "2"]}, {"Host": ["a.invalid"]}, {"Authorization": ["a"], "User-Agent": ["b"]}]
    options = run.some(Method=["GET", "HEAD"], Header=headers)
    user = run.pick("", "", "", "me:p%40ss@")
    path = run.pick("", "/health", "/a%20b?c=d&e", "/health#part")
    hops = [run.pick(301, 302, 303, 307, 308) for _ in range(run.pick(0, 0, 0, 0, 1, 1, 2, 9, 10))]

    async with Backend(run) as backend:
        origin, situation = run.pick(
            (run.pick("", "/"), "a relative redirect"),
            (f"{backend.url}/", "an absolute redirect to the same host"),
            (f"http://localhost:{backend.port}/", "a redirect to another host"),
        )
        url = f"http://{user}{HOST}:{backend.port}{path}"
        if not await register(run, {"HTTP": url, **SCHEDULE, **options}):
            return
        script = [response(status, f"Location: {origin}hop{number}\r\n") for number, status in enumerate(hops)]
        description = f"{url} {options} redirects={hops} to={origin!r} {name}"

        request = await backend.next_request()
        requests = []
        for text in [*script, AWKWARD_RESPONSES[name]]:
            requests.append(request)
            backend.respond(text)
            request = await backend.next_request()
            if "hop" not in request["path"]:
                break
        run.note("check", {"Status": await current_status(run), "requests": len(requests)}, description, [name])
        run.note("probe", requests[0], description)
        if hops:
            run.note("probe", requests[-1], description, ["after a redirect", situation])


@functools.cache
def self_signed():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.TemporaryDirectory() as folder:
        command = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=a -keyout key -out cert"
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
        context.load_cert_chain(f"{folder}/cert", f"{folder}/key")
    return context


@functools.cache
def grpc_server():
    """Returns a health server and its port. It reports each service as serving, except `down` and `unknown`."""
    serving = b"\x08\x01"
    not_serving = b"\x08\x02"

    def check(request, context):
        if request.endswith(b"unknown"):
            context.abort(grpc.StatusCode.NOT_FOUND, "unknown service")
        return not_serving if request.endswith(b"down") else serving

    methods = {"Check": grpc.unary_unary_rpc_method_handler(check)}
    server = grpc.server(
        ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("grpc.health.v1.Health", methods)]
    )
    port = server.add_insecure_port(f"{HOST}:0")
    server.start()
    return server, port


async def target(run):
    """Notes the first result of a check by TCP, TLS or gRPC."""

    async def serve(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            await read_head(reader)
            writer.write(response(200).encode())

    _, port = grpc_server()
    with contextlib.closing(await asyncio.start_server(serve, HOST, 0, ssl=self_signed())) as server:
        secure = f"{HOST}:{server.sockets[0].getsockname()[1]}"
        check = run.pick(
            {"TCP": run.pick(CLOSED, f"{HOST}:{port}", f"localhost:{port}", f":{port}")},
            {"GRPC": f"{HOST}:{port}{run.pick('', '/', '/a.B', '/down', '/unknown')}"},
            {"GRPC": CLOSED},
            {"HTTP": f"https://{secure}", **run.some(TLSSkipVerify=[True, True, False])},
            {"HTTP": f"http://{run.pick(secure, CLOSED)}"},
        )
        if await register(run, check | SCHEDULE | {"Status": "warning"}):
            run.note("check", {"Status": await status_after(run, "warning")}, str(check))
        await run.clean_up()


async def deadlines(run):
    """Lets a TTL expire, or a probe time out."""
    seconds = run.pick(1, 2, 4)
    async with Backend(run) as backend:
        silent = {"HTTP": backend.url, "Interval": "1s", "FailuresBeforeCritical": 1}
        check, limit = run.pick(
            ({"TTL": f"{seconds}s"}, seconds),
            (silent | {"Timeout": f"{seconds}s"}, seconds),
            (silent, TIMEOUT_SECONDS_DEFAULT),
        )
        start = time.monotonic()
        if await register(run, check | {"Status": "passing"}):
            status = await status_after(run, "passing")
            run.note("check", {"Status": status, "fails early": time.monotonic() - start < limit}, str(check))


async def deregistration(run):
    """Fails until the instance is removed."""
    seconds = run.pick(1, 15, 60, 65)
    check = run.pick({"TTL": "1s"}, {"TTL": "1h"}, {"TCP": CLOSED, "Interval": "5s"})
    check["DeregisterCriticalServiceAfter"] = f"{seconds}s"
    start = time.monotonic()
    if not await register(run, check):
        return
    if check.get("TTL") == "1h":
        await run.call("PUT", f"agent/check/fail/service:{run.name}")

    status = await status_after(run, "critical")
    is_early = time.monotonic() - start < max(seconds, DEREGISTER_SECONDS_MIN)
    run.note("check", {"Status": status, "deregisters early": is_early}, str(check))
