"""Runs the image, the Compose file, the .deb and the chart, without a Docker engine. `pytest -s` prints the figures."""

import functools
import json
import os
import platform
import shutil
import time

import pytest
from harness import FOLKMOOT, ROOT, until
from deployment import Kubernetes, isolated, release, run, tool

BOOKWORM_GLIBC = (2, 36)
IS_SKIPPED = os.geteuid() != 0 and not os.environ.get("CI")
pytestmark = [pytest.mark.soak, pytest.mark.skipif(IS_SKIPPED, reason="containers need root")]


@pytest.fixture(scope="module", autouse=True)
def programs():
    run(ROOT / "scripts/setup", "containers")


@pytest.fixture(scope="module")
def image(tmp_path_factory):
    return next(release(tmp_path_factory.mktemp("image"), "image").iterdir())


@pytest.fixture
def machine(site):
    with isolated(site) as machine:
        # Podman's default limits can exceed those of this process.
        settings = """containers.default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
            engine = { cgroup_manager = "cgroupfs", events_logger = "file" }
            network.network_backend = "netavark"
        """
        machine.write("/etc/containers/containers.conf", settings)
        yield machine


def load(machine, image):
    return machine.run("podman", "load", "--input", image).split()[-1]


def check_console_worker(machine):
    until(lambda: machine.run(FOLKMOOT, "config", "set", "shop", "colour", "green"))
    request = ["--fail-with-body", "-H", "Sec-Fetch-Site: same-origin", "--json", '{"namespace":"shop","reveal":false}']
    assert "colour" in machine.run("curl", *request, "127.0.0.1:2379/console/api/config/get")


def test_the_image_runs_without_privileges_and_keeps_its_data(machine, image):
    podman = functools.partial(machine.run, "podman")
    limits = "--read-only --read-only-tmpfs=false --cap-drop=all --security-opt=no-new-privileges".split()
    start = ["run", "--detach", "--network=host", "--volume=data:/var/lib/folkmoot", *limits, load(machine, image)]
    first = podman(*start).strip()
    check_console_worker(machine)
    podman("exec", first, "etcdctl", "put", "key", "kept")
    podman("stop", "--time=60", first)
    assert podman("wait", first) == "0\n"
    podman(*start)
    assert "kept" in until(lambda: machine.run(FOLKMOOT, "get", "key"))


def test_the_image_has_at_most_20_megabytes(image):
    print(f"image: {image.stat().st_size / 1e6:.1f} MB")
    assert image.stat().st_size <= 20e6


def test_compose_starts_three_members_that_keep_their_data(machine, image):
    machine.site.env |= {"FOLKMOOT_IMAGE": load(machine, image), "DOCKER_HOST": "unix:///run/podman.sock"}
    machine.spawn("podman", "system", "service", "--time=0", "unix:///run/podman.sock")
    compose = functools.partial(machine.run, tool("docker-compose"), "--file", ROOT / "deploy/compose.yaml")
    until(lambda: compose("ps"))
    compose("up", "--detach")
    until(lambda: machine.run(FOLKMOOT, "put", "key", "kept"))
    machine.run("podman", "healthcheck", "run", "folkmoot-m1-1")
    machine.run(FOLKMOOT, "--endpoints=127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379", "backup", "now")
    compose("down")
    compose("up", "--detach")
    for port in 2379, 22379, 32379:
        assert "kept" in until(lambda: machine.run(FOLKMOOT, f"--endpoints=127.0.0.1:{port}", "get", "key"))


def test_the_deb_runs_under_systemd_and_never_restarts_a_member_or_deletes_its_data(machine, tmp_path):
    system = tmp_path / "debian"
    # The binary needs the C library of this machine, or a newer one.
    glibc = tuple(map(int, platform.libc_ver()[1].split(".")))
    suite = "bookworm" if glibc <= BOOKWORM_GLIBC else "trixie"
    run("mmdebstrap", "--variant=essential", "--include=systemd,libstdc++6", suite, system)
    next(release(system, "deb").glob("*.deb")).rename(system / "folkmoot.deb")
    # systemd needs this capability for the mounts of the unit's sandbox.
    flags = "--detach --name=debian --network=host --systemd=always --cap-add=SYS_ADMIN --rootfs".split()
    machine.run("podman", "run", *flags, system, "/lib/systemd/systemd")
    shell = functools.partial(machine.run, "podman", "exec", "debian", "sh", "-ec")

    def pid():
        return int(shell("systemctl show --value --property=MainPID folkmoot"))

    until(lambda: shell("systemctl is-active multi-user.target"))
    shell("dpkg --install folkmoot.deb")
    assert pid() == 0
    shell("install -d -o folkmoot /var/backups/folkmoot")
    shell("echo FOLKMOOT_BACKUP_TO=file:///var/backups/folkmoot >>/etc/default/folkmoot")
    shell("timeout 120 systemctl enable --now folkmoot; folkmoot put key kept")
    first = pid()
    shell(f"grep -q '/ / ro,\\|debian / ro,' /proc/{first}/mountinfo; dpkg --install folkmoot.deb")
    check_console_worker(machine)
    assert pid() == first
    shell(f"kill -9 {first}")
    assert "kept" in until(lambda: shell("folkmoot get key"))
    shell("folkmoot backup now")
    shell("dpkg --purge folkmoot")
    assert pid() == 0 and (system / "var/lib/folkmoot/member").exists()
    machine.run("podman", "rm", "--force", "debian")
    shutil.rmtree(system)


def test_the_chart_survives_the_loss_of_one_volume_and_then_of_all(machine, image):
    cluster = Kubernetes(machine)
    cluster.start_node(image)
    volumes = [cluster.add_volume(f"data-folkmoot-{number}") for number in range(3)]
    backups = cluster.add_volume("backups")
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    cluster.create("PersistentVolumeClaim", "backups", spec=claim)
    token, url = "0123456789abcdef" * 2, "file:///var/backups/folkmoot"
    cluster.create("Secret", "secrets", stringData={"tokens": f"{token} read register:*", "key": "A" * 43 + "="})
    values = [
        "--set=oneMemberPerNode=false,agent.enabled=true,agent.tokenSecret=secrets",
        f"--set=backup.to={url},backup.claim=backups,backup.keySecret=secrets",
        "--wait",
    ]

    def folkmoot(number, *words):
        return cluster.kubectl("exec", f"folkmoot-{number}", "--", "folkmoot", *words, "--endpoints=localhost:2379")

    def voters(number):
        members = json.loads(folkmoot(number, "member", "list", "--write-out=json"))["members"]
        return {member["ID"] for member in members if not member.get("isLearner")}

    def evict(name):
        body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})
        return cluster.kubectl("create", f"--raw=/api/v1/namespaces/default/pods/{name}/eviction", "-f-", stdin=body)

    cluster.helm("install", *values)
    folkmoot(0, "put", "key", "kept")
    cluster.kubectl("exec", "folkmoot-0", "--", "folkmoot", "inspect")

    # The services, by their names and with verified certificates.
    for name in "ca.crt", "tls.crt", "tls.key":
        template = '--template={{index .data "%s" | base64decode}}' % name
        machine.write(name, cluster.kubectl("get", "secret", "folkmoot-root", template))
    curl = functools.partial(machine.run, "curl", "-fsS", "--max-time", "20", "--cacert", "ca.crt")
    store, agent = "https://folkmoot.default.svc.cluster.local:2379", "folkmoot-agent.default.svc.cluster.local"
    until(lambda: curl("--cert", "tls.crt", "--key", "tls.key", f"{store}/readyz"))
    with pytest.raises(OSError):
        curl(f"{store}/readyz")
    service = '{"Name": "api", "Address": "10.1.2.3"}'
    curl("-XPUT", "--oauth2-bearer", token, "--json", service, f"https://{agent}:8500/v1/agent/service/register")
    until(lambda: "10.1.2.3" in machine.run("dig", f"@{agent}", "api.service.folkmoot"))
    assert "etcd_server_has_leader 1" in curl("folkmoot-0.folkmoot-members.default.svc.cluster.local:2381/metrics")

    before = voters(1)
    cluster.kubectl("cordon", "node")
    until(lambda: evict("folkmoot-0"))
    cluster.kubectl("wait", "statefulset/folkmoot", "--for=jsonpath={.status.readyReplicas}=2", "--timeout=5m")
    with pytest.raises(OSError, match="disruption budget"):
        evict("folkmoot-1")
    until(lambda: cluster.get("pod/folkmoot-0")["status"]["phase"] == "Pending")
    shutil.rmtree(volumes[0] / "data")
    # Puts the missing name into the cache of the DNS server, if no member has done so.
    machine.run("dig", "folkmoot-0.folkmoot-members.default.svc.cluster.local")
    start = time.monotonic()
    cluster.kubectl("uncordon", "node")
    cluster.kubectl("wait", "pod/folkmoot-0", "--for=condition=Ready", "--timeout=5m")
    after = voters(0)
    print(f"a pod with an empty volume is a voter again after {time.monotonic() - start:.0f} s")
    assert len(after) == 3 and len(after - before) == 1
    assert "kept" in folkmoot(0, "get", "key")

    folkmoot(1, "backup", "now")
    machine.run(tool("helm"), "uninstall", "folkmoot", "--cascade=foreground", "--wait")
    until(lambda: not cluster.get("pods")["items"])
    for volume in volumes:
        shutil.rmtree(volume / "data")
    (history,) = backups.iterdir()
    cluster.helm("install", *values, f"--set=restore[0]={url}/{history.name}")
    cluster.helm("upgrade", "--reuse-values", "--set-json=restore=[]")
    cluster.kubectl("rollout", "status", "statefulset/folkmoot", "--timeout=10m")
    assert all("kept" in folkmoot(number, "get", "key") for number in range(3))
    for pod in cluster.get("pods")["items"]:
        assert "initContainers" not in pod["spec"] and pod["status"]["containerStatuses"][0]["restartCount"] == 0
