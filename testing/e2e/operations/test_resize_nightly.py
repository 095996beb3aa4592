"""Runs the chart's job `statefulset resize` against real members, and a stand-in for the API server."""

import http.server
import json
import ssl
import threading

import pytest
from harness import HOST, start_all
from test_inspect import issue, lead

pytestmark = pytest.mark.nightly
IN_A_POD = """mount -t tmpfs none /var/run
    account=/var/run/secrets/kubernetes.io/serviceaccount
    mkdir -p $account && cp ca.crt $account && echo test | tee $account/token >$account/namespace
    exec "$0" "$@"
"""


@pytest.fixture
def objects(site):
    """Serves the objects of a namespace by their names."""
    stored = {}

    class Handler(http.server.BaseHTTPRequestHandler):
        def respond(self, find):
            found = find(self.path.rpartition("/")[2], None)
            body = json.dumps(found).encode()
            self.send_response(404 if found is None else 200)
            self.send_header("Content-Length", len(body))
            self.end_headers()
            self.wfile.write(body)

        def do_GET(self):
            self.respond(stored.get)

        def do_DELETE(self):
            self.respond(stored.pop)

    issue(site, "ca")
    issue(site, "api", by="ca")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(site.folder / "api.crt", site.folder / "api.key")
    with http.server.HTTPServer((HOST, 0), Handler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        site.env |= {"KUBERNETES_SERVICE_HOST": HOST, "KUBERNETES_SERVICE_PORT": str(server.server_port)}
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield stored
        server.shutdown()


def peers(members):
    return ",".join(f"store-{number}={member.peer}" for number, member in enumerate(members))


def resize(members, **options):
    site = members[0].site
    words = ["statefulset", "resize", "store", "--initial-cluster", peers(members), "--endpoints", members[0].endpoint]
    return site.run("-rm", "sh", "-ec", IN_A_POD, site.folkmoot, *words, program="unshare", **options)


def install(objects, members):
    objects["store"] = {"metadata": {"annotations": {"folkmoot/cluster": peers(members)}}}
    objects.update({f"data-store-{number}": {} for number in range(len(members))})


def test_the_volumes_of_a_larger_cluster_stop_an_installation(site, objects):
    members = site.cluster(5)
    install(objects, members)
    del objects["store"]

    for replicas in 1, 3:
        assert "at least 5 replicas" in resize(members[:replicas], fails=True)
    resize(members)


def test_a_rollback_removes_learners_with_a_member_down_but_never_a_voter(site, objects):
    first, _, third = members = start_all(site.cluster(), "--max-learners=2")
    grown = [*members, site.member(), site.member()]
    rollback = {"KEEP_VOTERS": "true"}
    install(objects, members)
    resize(grown)
    install(objects, grown)

    def members_and_claims():
        return len(first.call("cluster/member/list")["members"]), len(objects.keys() - {"store"})

    assert "--set replicas=5" in resize([first], env=rollback, fails=True)
    assert members_and_claims() == (5, 5)

    lead(first, members)
    third.stop()
    resize(members, env=rollback)
    assert members_and_claims() == (3, 3)

    third.start()
    install(objects, members)
    resize([first], env={"KEEP_VOTERS": "false"})
    assert members_and_claims() == (1, 1)
