"""Wildcard addresses on every listener, and the way of backups through a proxy."""

import base64
import contextlib
import http.server
import os
import socket
import threading

import pytest
from harness import FOLKMOOT, HANG_SECONDS, HOST, form_cluster, until

DNS_QUERY = b"id\0\0\0\1\0\0\0\0\0\0\3web\7service\6consul\0\0\1\0\1"
CREDENTIALS = {"AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}


@pytest.fixture
def hosts():
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        if os.environ.get("CI"):
            raise
        pytest.skip("needs IPv6")
    return HOST, "::1"


def address(host, port):
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def test_every_listener_on_a_wildcard_serves_both_families(site, hosts):
    ports = {}

    def wildcard(name):
        ports[name] = site.port()
        return f"0.0.0.0:{ports[name]}"

    member = site.member()
    flags = [f"--listen-{name}-urls=http://{wildcard(name)}" for name in ("client", "client-http", "peer", "metrics")]
    member.endpoint = address(HOST, ports["client-http"])
    member.start(*flags, "--audit-log=audit")
    agent = [f"--{name}-listen={wildcard(name)}" for name in ("dns", "http", "xds")]
    for words in [
        ["agent", *agent, "--data-dir=agent", "--dns-allow=10.0.0.0/8", "--http-insecure", "--xds-insecure"],
        ["gateway", "start", "--listen-addr", wildcard("gateway")],
        ["grpc-proxy", "start", "--listen-addr", wildcard("grpc-proxy")],
        ["console", "--listen", wildcard("console")],
    ]:
        site.spawn(FOLKMOOT, *words, "--endpoints", address("::1", ports["client"]), log=site.folder / "others.log")

    for number, host in enumerate(hosts):
        for port in ports.values():
            until(lambda: socket.create_connection((host, port))).close()
        for proxy in "gateway", "grpc-proxy":
            site.run("--endpoints", address(host, ports[proxy]), "get", "key")
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_DGRAM) as resolver:
            resolver.settimeout(HANG_SECONDS)
            resolver.sendto(DNS_QUERY, (host, ports["dns"]))
            assert resolver.recv(512).startswith(b"id")

        member.endpoint = address(host, ports["client"])
        member.run("put", number, "value")
        member.run("role", "add", number)
        history = member.run("history", number)
        assert host in history and "::ffff:" not in history
        until(lambda: host in (site.folder / "audit").read_text())
    assert "::ffff:" not in (site.folder / "audit").read_text() + member.latest_log()


def test_members_of_both_families_verify_each_other_on_wildcards(site, hosts):
    members = []
    for host in hosts:
        port = site.port()
        words = f"req -x509 -newkey ed25519 -nodes -keyout {port}.key -out {port}.pem -subj /CN={port}"
        site.run(*words.split(), "-addext", f"subjectAltName=IP:{host}", program="openssl")
        with open(site.folder / "trusted.pem", "a") as trusted:
            trusted.write((site.folder / f"{port}.pem").read_text())
        flags = [f"--peer-cert-file={port}.pem", f"--peer-key-file={port}.key"]
        member = site.member(peer=f"https://{address(host, port)}", flags=flags)
        member.listen_peer = f"https://0.0.0.0:{port},https://[::]:{port}"
        members.append(member)

    for member in form_cluster(members):
        member.launch("--peer-trusted-ca-file=trusted.pem", "--peer-client-cert-auth")
    members[0].ready().put("key", "value")
    assert members[1].ready().keys()


@contextlib.contextmanager
def refusing_server(status):
    """Yields an address, and the list of the requests that it has received."""
    requests = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self)
            self.send_response(status)
            self.send_header("Location", "/elsewhere")
            self.end_headers()

        do_CONNECT = do_PUT = do_GET

    with http.server.ThreadingHTTPServer((HOST, 0), Handler) as server:
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}).start()
        try:
            yield address(*server.server_address), requests
        finally:
            server.shutdown()


@pytest.mark.parametrize(("variable", "scheme"), [("HTTPS_PROXY", "https"), ("http_proxy", "http")])
def test_a_proxy_receives_the_request_and_its_password_stays_secret(site, variable, scheme):
    with refusing_server(407) as (proxy, requests):
        env = CREDENTIALS | {variable: f"me:hunter2%40@{proxy}", "AWS_ENDPOINT_URL": f"{scheme}://s3.test"}
        output = site.run("backup", "list", "s3://b", env=env, fails=True)
    assert "s3.test" in requests[0].path
    assert base64.b64decode(requests[0].headers["Proxy-Authorization"].split()[1]) == b"me:hunter2@"
    assert "proxy auth" in output.lower() and "hunter2" not in output


@pytest.mark.parametrize(("host", "exceptions"), [(HOST, ""), ("0.0.0.0", "a.test, 0.0.0.0/8"), ("0.0.0.0", "*")])
def test_an_exception_bypasses_the_proxy_and_no_redirect_is_followed(site, host, exceptions):
    with refusing_server(403) as (proxy, proxied), refusing_server(307) as (server, direct):
        env = {"HTTP_PROXY": proxy, "NO_PROXY": exceptions, "AWS_ENDPOINT_URL": f"http://{server.replace(HOST, host)}"}
        site.run("backup", "list", "s3://b", env=CREDENTIALS | env, fails=True)
    assert len(direct) == 1 and not proxied


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("HTTPS_PROXY", "socks5://me:hunter2@localhost:1"),
        ("HTTP_PROXY", "http://me:hunter2@localhost:port"),
        ("AWS_PROXY_URL", "http://me:hunter2@localhost:1"),
        ("AWS_CA_BUNDLE", "missing.pem"),
        ("AWS_SSE_KMS_KEY_ID", "without-its-kind"),
        ("AWS_METADATA_ENDPOINT", "/path"),
        ("AWS_REGION", "a:b"),
    ],
)
def test_an_invalid_variable_is_named(site, name, value):
    env = CREDENTIALS | {"AWS_ENDPOINT_URL": f"http://{site.address()}", name: value}
    output = site.run("backup", "list", "s3://b", env=env, fails=True)
    assert name in output and "hunter2" not in output
