"""Runs the chart's links against a real API server and kubelet. `pytest -s` prints the figures.

Most tests share one cluster. Its namespace `shop` has the pods of the Service `api`, and its machine runs the service
`db` and a gateway.
"""

import collections
import functools
import json
import os
import re
import sys
import time

import pytest
from deployment import CHART, NODE, Kubernetes, Machine, isolated, release, run, tool

import harness
from harness import FOLKMOOT, ROOT, Site

STORE = "folkmoot.default.svc.cluster.local"
GATEWAY = "http://127.0.0.1:8000"
PODS = 3
CALLERS = 4
WAIT = ["--wait", "--timeout=10m"]
VALUES = {
    "replicas": 1,
    "resources": {"requests": {"cpu": "10m"}},
    "rollout": {"minReadySeconds": 0},
    "tls": {"clients": "server"},
    "links": {
        "fromKubernetes": {"enabled": True, "kubernetesNamespace": "shop"},
        "toKubernetes": {"enabled": True, "kubernetesNamespace": "shop", "services": ["db", "cache", "taken"]},
    },
}
# Answers with its host name and port. It exits at once on SIGTERM, so only the preStop pause protects its callers.
BACKEND = r"""
#include <netinet/in.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

int main(int count, char **words) {
    char host[256], request[4096];
    gethostname(host, sizeof host);
    signal(SIGTERM, _exit);
    signal(SIGPIPE, SIG_IGN);

    struct sockaddr_in address = {AF_INET, htons(atoi(words[1]))};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(listener, (void *)&address, sizeof address) || listen(listener, 128)) return 1;
    for (;;) {
        int caller = accept(listener, 0, 0);
        read(caller, request, sizeof request);
        dprintf(caller, "HTTP/1.1 200 OK\r\nBackend: %s:%s\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
                host, words[1]);
        close(caller);
    }
}
"""
IS_SKIPPED = os.geteuid() != 0 and not os.environ.get("CI")
pytestmark = [pytest.mark.nightly, pytest.mark.skipif(IS_SKIPPED, reason="containers need root")]

until = functools.partial(harness.until, seconds=300)


class Shop:
    """The cluster with the chart, and commands on its store."""

    def __init__(self, machine, image):
        self.machine = machine
        self.cluster = cluster = Kubernetes(machine)
        self.kubectl = functools.partial(cluster.kubectl, "--namespace=shop")
        cluster.start_node(image, dns_seconds=3)
        cluster.add_program("backend", BACKEND)
        cluster.add_volume("data-folkmoot-0")
        until(lambda: cluster.kubectl("label", "node/node", "topology.kubernetes.io/zone=zone-a"))

        cluster.create("Namespace", "shop")
        self.create_pods()
        self.create_service("api", {"folkmoot.io/export": "true"})
        self.create_service("taken", {})
        # As in the guide, the second link joins a running store, which doesn't have its user yet.
        values = f"--values={machine.write('values.json', VALUES)}"
        cluster.helm("install", values, "--set=links.toKubernetes=null", *WAIT)
        cluster.helm("upgrade", values, *WAIT)

        self.root = [f"--endpoints={STORE}:2379", "--command-timeout=30s"]
        for flag, entry in ("--cacert", "ca.crt"), ("--cert", "tls.crt"), ("--key", "tls.key"):
            self.root += [flag, machine.write(entry, cluster.secret("folkmoot-root", entry))]
        password = machine.write("root", cluster.secret("folkmoot-passwords", "root"))
        self.root += ["--user=root", f"--password-file={password}"]

    def create(self, api_version, kind, metadata, spec):
        manifest = {"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec}
        self.kubectl("create", "--filename=-", stdin=json.dumps(manifest))

    def create_pods(self):
        container = {
            "name": "api",
            "image": "localhost/backend:1",
            "command": ["/backend", "8080"],
            "readinessProbe": {"httpGet": {"port": 8080}, "periodSeconds": 1, "timeoutSeconds": 10},
            "lifecycle": {"preStop": {"sleep": {"seconds": 5}}},
        }
        template = {"metadata": {"labels": {"app": "api"}}, "spec": {"containers": [container]}}
        spec = {"replicas": PODS, "selector": {"matchLabels": {"app": "api"}}, "template": template}
        self.create("apps/v1", "Deployment", {"name": "api"}, spec)

    def create_service(self, name, labels):
        ports = [{"name": "http", "port": 80, "targetPort": 8080}, {"name": "admin", "port": 9000}]
        self.create("v1", "Service", {"name": name, "labels": labels}, {"selector": {"app": "api"}, "ports": ports})

    def get(self, *words):
        return self.cluster.get("--namespace=shop", *words)

    def folkmoot(self, *words):
        return self.machine.run(FOLKMOOT, *self.root, *words)

    def read(self, *words):
        return json.loads(self.folkmoot(*words, "--write-out=json"))

    def register(self, service, address, *flags):
        self.machine.spawn(FOLKMOOT, *self.root, "registry", "register", service, address, "--ttl=10m", *flags)

    def records(self, prefix):
        return self.read("get", "--prefix", prefix).get("kvs", [])

    def copies(self, service="api", namespace="default"):
        return self.read("registry", "list", service, f"--namespace={namespace}")

    def states(self):
        return [copy["health"].upper() for copy in self.copies()]

    def link(self, name):
        return next(link for link in self.read("link", "list")["links"] if link["name"] == name)

    def problems(self):
        try:
            return self.folkmoot("problems")
        except OSError as error:
            # The command fails if it lists any.
            return str(error)

    def slices(self, service):
        """Returns the slices that a link has written for a Service."""
        selector = f"--selector=kubernetes.io/service-name={service},folkmoot.io/link"
        return self.get("endpointslices", selector)["items"]

    def call(self, url):
        """Returns the backend that has answered."""
        return self.machine.run("curl", "-fsS", "-m10", "-w", "%header{backend}", url)

    def wait_for_pods(self):
        self.kubectl("rollout", "status", "deploy/api", "--timeout=5m")
        until(lambda: self.states() == ["UP"] * PODS)

    def print_logs(self):
        print(self.cluster.kubectl("get", "pods", "--all-namespaces"))
        links = "--selector=app.kubernetes.io/component in (from-kubernetes,to-kubernetes)"
        print(self.cluster.kubectl("logs", links, "--prefix", "--tail=30"))


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    run(ROOT / "scripts/setup", "containers")
    image = next(release(tmp_path_factory.mktemp("image"), "image").iterdir())
    with Site(tmp_path_factory.mktemp("site"), env={"PATH": os.environ["PATH"]}) as site, isolated(site) as machine:
        shop = Shop(machine, image)
        for port in 5001, 5002:
            machine.spawn("backend/backend", port)
            shop.register("db", f"{NODE}:{port}", "--zone=zone-b", "--port=admin=6000")
        shop.register("db", "[fd00::1]:5001")
        shop.register("taken", f"{NODE}:5001")
        yield shop
        shop.print_logs()


@pytest.fixture
def shop(installed):
    installed.wait_for_pods()
    until(lambda: len(installed.slices("db")) == 3)
    return installed


def test_a_link_with_the_charts_role_copies_services_with_hand_written_endpoints_or_names_them(tmp_path):
    """Needs only the API server."""

    def apply(api_version, kind, metadata, **fields):
        manifest = {"apiVersion": api_version, "kind": kind, "metadata": metadata, **fields}
        cluster.kubectl("apply", "--filename=-", stdin=json.dumps(manifest))

    def write_slice(name, ports, host, **conditions):
        apply(
            "discovery.k8s.io/v1",
            "EndpointSlice",
            {"name": name, "labels": {"kubernetes.io/service-name": "api"}},
            addressType="IPv4",
            ports=[{"name": name, "port": port} for name, port in ports.items()],
            endpoints=[{"addresses": [host], "conditions": conditions}],
        )

    def read(*words):
        return json.loads(machine.run(FOLKMOOT, f"--endpoints={store.endpoint}", *words, "--write-out=json"))

    def copies(namespace):
        listing = read("registry", "list", "api", f"--namespace={namespace}")
        return [(one["host"], one["port"], one["health"]) for one in listing]

    def report(name):
        links = read("link", "list")["links"]
        return "".join(f"{link['failure']} {link['omission']}" for link in links if link["name"] == name)

    def start_link(name, *flags):
        source = ["--from=kubernetes", f"--kubernetes-url={cluster.url}", "--kubernetes-cacert=apiserver.crt"]
        flags = [*source, "--kubernetes-token-file=token", f"--as={name}", f"--name={name}", *flags]
        machine.spawn(FOLKMOOT, f"--endpoints={store.endpoint}", "link", *flags)

    with Site(tmp_path, env={"PATH": os.environ["PATH"]}) as site:
        machine, store = Machine(site), site.member().start()
        cluster = Kubernetes(machine)
        values = "image.repository=a,backup.to=none,links.fromKubernetes.enabled=true"
        values += ",links.fromKubernetes.kubernetesNamespace=default"
        rendered = run(
            tool("helm"), "template", "folkmoot", CHART, f"--set={values}", "--show-only=templates/links.yaml"
        )
        cluster.kubectl("apply", "--filename=-", stdin=rendered)
        machine.write("token", cluster.kubectl("create", "token", "folkmoot-from-kubernetes"))

        ports = [{"name": "web", "port": 80}, {"name": "metrics", "port": 90}]
        apply("v1", "Service", {"name": "api", "labels": {"folkmoot.io/export": "true"}}, spec={"ports": ports})
        write_slice("both", {"metrics": 9090, "web": 8080}, "10.2.0.1")
        write_slice("partial", {"metrics": 9090}, "10.2.0.2")
        start_link("labelled")
        start_link("named", "--service=api", "--service=apu")
        until(lambda: "api/10.2.0.2: it lacks the main port" in report("labelled"))
        until(lambda: "apu: no Service has this name" in report("named"))
        assert copies("labelled") == copies("named") == [("10.2.0.1", 8080, "UP")]

        leaving = {"ready": False, "serving": True, "terminating": True}
        write_slice("both", {"metrics": 9090, "web": 8080}, "10.2.0.1", **leaving)
        until(lambda: copies("labelled") == [("10.2.0.1", 8080, "DEGRADED")])

        cluster.kubectl("annotate", "service/api", "folkmoot.io/port=metrics")
        until(lambda: copies("labelled") == [("10.2.0.1", 9090, "DRAINING"), ("10.2.0.2", 9090, "UP")])

        cluster.kubectl("label", "service/api", "folkmoot.io/export-")
        until(lambda: "no Service has this label" in report("labelled"))
        assert copies("labelled") == [] and len(copies("named")) == 2

        # The first rule of the Role is the one for Services.
        patch = json.dumps([{"op": "remove", "path": "/rules/0"}])
        cluster.kubectl("patch", "role/folkmoot-from-kubernetes.default", "--type=json", f"--patch={patch}")
        start_link("refused", "--service=api")
        until(lambda: "let the link's Role list and watch services" in report("refused"))


def test_the_pods_of_a_labelled_service_appear_with_their_zone_and_ports(shop):
    pods = {pod["status"]["podIP"]: pod["metadata"]["name"] for pod in shop.get("pods")["items"]}

    copies = shop.copies()

    assert {copy["host"]: copy["attrs"]["kubernetes-pod"] for copy in copies} == pods
    for copy in copies:
        assert (copy["zone"], copy["port"], copy["ports"]) == ("zone-a", 8080, {"admin": 9000, "http": 8080})
    # The Service `taken` has the same pods, but no label.
    assert [instance["host"] for instance in shop.copies("taken")] == [NODE]


def test_labels_select_a_service_and_its_main_port(shop):
    shop.create_service("admin", {"folkmoot.io/export": "true", "folkmoot.io/port": "admin"})
    until(lambda: [copy["port"] for copy in shop.copies("admin")] == [9000] * PODS)

    shop.kubectl("label", "service/admin", "folkmoot.io/export-")
    until(lambda: not shop.records("services/default/admin/"))


def test_a_terminating_pod_is_draining(shop):
    pod = shop.copies()[0]["attrs"]["kubernetes-pod"]
    log = shop.machine.site.folder / "watch.log"
    watch = shop.machine.site.spawn(*shop.machine.enter, FOLKMOOT, *shop.root, "registry", "watch", "api", log=log)
    until(lambda: "UP" in log.read_text())

    shop.kubectl("delete", "pod", pod)

    until(lambda: "DRAINING" in log.read_text())
    until(lambda: pod not in [copy["attrs"]["kubernetes-pod"] for copy in shop.copies()])
    shop.machine.kill(watch)


def test_no_request_through_envoy_fails_in_a_rolling_update(shop):
    machine = shop.machine
    password = machine.write("gateway-password", "gateway-0123456789")
    shop.folkmoot("role", "add", "gateway")
    shop.folkmoot("role", "permit", "gateway", "--discover", "default")
    shop.folkmoot("user", "add", "gateway", "--new-user-password=gateway-0123456789")
    shop.folkmoot("user", "grant-role", "gateway", "gateway")
    login = ["--cacert=ca.crt", "--user=gateway", f"--password-file={password}"]
    agent = machine.spawn(FOLKMOOT, "agent", f"--endpoints={STORE}:2379", *login)
    guide = (ROOT / "docs/guides/gateways/envoy.md").read_text()
    config = re.search(r"```yaml\n(.*?)```", guide, re.DOTALL)[1]
    envoy = machine.spawn(f"{sys.prefix}/bin/envoy", "--disable-hot-restart", "-c", machine.write("envoy.yaml", config))
    until(lambda: shop.call(GATEWAY))

    logs = [machine.site.folder / f"caller-{number}.log" for number in range(CALLERS)]
    load = ["curl", "-s", "-m10", "--rate", "50/s", "-w", "%{stderr}%{http_code} %header{backend}\n"]
    callers = [machine.site.spawn(*machine.enter, *load, f"{GATEWAY}/[1-1000000]", log=log) for log in logs]

    def responses():
        # The last line may be incomplete.
        return [line.partition(" ") for log in logs for line in log.read_text().split("\n")[:-1]]

    def wait_for_calls_to_all_pods():
        shop.wait_for_pods()
        pods = {f"{copy['attrs']['kubernetes-pod']}:8080" for copy in shop.copies()}
        until(lambda: pods <= {backend for _, _, backend in responses()})

    wait_for_calls_to_all_pods()
    shop.kubectl("rollout", "restart", "deploy/api")
    wait_for_calls_to_all_pods()
    assert all(caller.poll() is None for caller in callers)
    for process in *callers, envoy, agent:
        machine.kill(process)

    statuses = collections.Counter(status for status, _, _ in responses())
    print(f"responses during a rolling update: {dict(statuses)}")
    assert set(statuses) == {"200"}
    assert len({backend for _, _, backend in responses()}) == 2 * PODS


def test_a_service_without_a_selector_leads_to_machines_on_different_ports(shop):
    spec = shop.get("service/db")["spec"]
    ports = {port["name"]: port["port"] for port in spec["ports"]}
    assert "selector" not in spec
    # The first instance to register decides on the number.
    assert ports in ({"default": 5001, "admin": 6000}, {"default": 5002, "admin": 6000})

    published = set()
    for one in shop.slices("db"):
        (endpoint,) = one["endpoints"]
        published.add((one["addressType"], *endpoint["addresses"], one["ports"][0]["port"], endpoint.get("zone")))
    ipv4 = {("IPv4", NODE, port, "zone-b") for port in (5001, 5002)}
    assert published == ipv4 | {("IPv6", "fd00::1", 5001, None)}

    url = f"http://db.shop.svc.cluster.local:{ports['default']}"
    until(lambda: shop.call(url) == "node:5001")
    until(lambda: shop.call(url) == "node:5002")


def test_a_link_outside_the_cluster_does_not_read_published_slices_back(shop):
    proxy = shop.machine.spawn(tool("kubectl"), "proxy")
    source = ["--from=kubernetes", "--kubernetes-url=http://127.0.0.1:8001", "--namespace=shop"]
    services = ["--service=api", "--service=db"]
    link = shop.machine.spawn(FOLKMOOT, *shop.root, "link", *source, *services, "--as=outside", "--name=outside")

    # One transaction writes all copies of the first list.
    until(lambda: shop.records("services/outside/api/"))
    assert len(shop.records("services/outside/")) == PODS

    for process in link, proxy:
        shop.machine.kill(process)
    until(lambda: shop.folkmoot("link", "delete", "outside"))
    assert not shop.records("services/outside/")


def test_killing_the_leaders_changes_no_copy(shop):
    def snapshot():
        return shop.records("services/default/api/"), shop.get("service/db"), shop.slices("db")

    before = snapshot()
    leaders = {name: shop.link(name)["leader"] for name in ("from-kubernetes", "to-kubernetes")}
    for leader in leaders.values():
        pod = shop.cluster.get("pod", leader)
        container = pod["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
        shop.machine.run("ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=KILL", container)
    start = time.monotonic()

    # Only the new leaders can copy these, and each has compared all copies by then.
    shop.create_service("later", {"folkmoot.io/export": "true"})
    shop.register("cache", f"{NODE}:5001")
    until(lambda: shop.records("services/default/later/") and shop.slices("cache"))
    print(f"both links copy again {time.monotonic() - start:.0f} s after their leaders were killed")
    until(lambda: all(shop.link(name)["leader"] != leader for name, leader in leaders.items()))
    assert snapshot() == before
    shop.kubectl("delete", "service/later")


def test_the_service_of_somebody_else_is_left_alone_and_reported(shop):
    until(lambda: "link-incomplete" in shop.problems())

    omission = shop.link("to-kubernetes")["omission"]
    assert "taken/" in omission["example"] and "isn't this link's" in omission["example"]
    service = shop.get("service/taken")
    assert service["spec"]["selector"] == {"app": "api"} and "labels" not in service["metadata"]
    assert not shop.slices("taken")


def test_copies_are_degraded_while_the_api_server_is_down_and_both_links_recover(shop):
    created = [record["create_revision"] for record in shop.records("services/default/api/")]

    shop.machine.kill(shop.cluster.api_server)
    start = time.monotonic()
    until(lambda: shop.states() == ["DEGRADED"] * PODS)
    print(f"copies are DEGRADED {time.monotonic() - start:.0f} s after the API server was killed")
    shop.register("cache", f"{NODE}:5002")
    until(lambda: "cannot read" in (shop.link("from-kubernetes")["failure"] or ""))
    until(lambda: "cannot write" in (shop.link("to-kubernetes")["failure"] or ""))

    shop.cluster.start_api_server("https://kubernetes.default.svc.cluster.local", ["accounts.key"])
    until(lambda: shop.states() == ["UP"] * PODS)
    assert [record["create_revision"] for record in shop.records("services/default/api/")] == created
    until(lambda: 5002 in [one["ports"][0]["port"] for one in shop.slices("cache")])
    until(lambda: not any(link["failure"] for link in shop.read("link", "list")["links"]))


def test_a_service_that_gets_a_selector_is_no_longer_the_links(shop):
    shop.register("cache", f"{NODE}:5003")
    until(lambda: shop.slices("cache"))

    shop.kubectl("set", "selector", "service/cache", "app=api")

    until(lambda: not shop.slices("cache"))
    assert shop.get("service/cache")["spec"]["selector"] == {"app": "api"}


def test_an_upgrade_removes_an_unselected_service_and_the_permissions_of_a_disabled_link(shop):
    def permissions():
        return shop.folkmoot("role", "get", "auth-file:from-kubernetes")

    assert "services/default/" in permissions()

    # The remaining link logs in with its certificate from now on.
    changes = "--set=tls.clients=mutual,links.fromKubernetes.enabled=false,links.toKubernetes.services={taken}"
    shop.cluster.helm("upgrade", "--reuse-values", changes, *WAIT)

    until(lambda: "service/db" not in shop.kubectl("get", "services", "--output=name"))
    assert not shop.slices("db")
    assert {service["metadata"]["name"] for service in shop.get("services")["items"]} >= {"cache", "taken"}
    until(lambda: not re.search("services/|links/", permissions()))
    until(lambda: shop.folkmoot("link", "delete", "from-kubernetes"))
    assert not shop.records("services/default/api/")
