"""Runs the image, the Compose file, the .deb and the chart, without a Docker engine. `pytest -s` prints the figures."""

import contextlib
import functools
import itertools
import json
import os
import platform
import shlex
import shutil
import threading
import time

import pytest
from harness import FOLKMOOT, ROOT, until
from deployment import NODE, Kubernetes, isolated, release, run, suggested_import, tool

BOOKWORM_GLIBC = (2, 36)
ETCD_IMAGES = ROOT / "testing/e2e/operations/etcd_images.yaml"
BITNAMI_USER = 1001
STORE = "folkmoot.default.svc.cluster.local"
MEMBERS = "folkmoot-members.default.svc.cluster.local"
ONE_NODE = "--set=oneMemberPerNode=false,resources.requests.cpu=10m"
# A short cache of DNS allows a quick rollout.
QUICK_DNS_SECONDS = 3
QUICK = [ONE_NODE, "--set=rollout.minReadySeconds=6"]
MUTUAL = "--set=tls.clients=mutual"
WAIT = ["--wait", "--timeout=10m"]
WAIT_SECONDS = 300
# Allows for a request that times out at a pod that has just ended, and for an election.
WRITE_GAP_SECONDS_MAX = 8
IS_SKIPPED = os.geteuid() != 0 and not os.environ.get("CI")
pytestmark = [pytest.mark.nightly, pytest.mark.skipif(IS_SKIPPED, reason="containers need root")]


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


def user_of(machine, container):
    process = machine.run("podman", "inspect", "--format={{.State.Pid}}", container).strip()
    return int(machine.run("stat", "--format=%u", f"/proc/{process}"))


@pytest.mark.parametrize("flags, user", [("", 65532), ("--cap-drop=all --user=65532", 65532), ("--cap-drop=all", 0)])
def test_the_image_runs_without_privileges_and_keeps_its_data(machine, image, flags, user):
    podman = functools.partial(machine.run, "podman")
    limits = f"--read-only --read-only-tmpfs=false {flags} --security-opt=no-new-privileges".split()
    start = ["run", "--detach", "--network=host", "--volume=data:/var/lib/folkmoot", *limits, load(machine, image)]
    first = podman(*start).strip()
    check_console_worker(machine)
    assert user_of(machine, first) == user
    podman("exec", first, "etcdctl", "put", "key", "kept")
    podman("stop", "--time=60", first)
    assert podman("wait", first) == "0\n"
    podman(*start)
    assert "kept" in until(lambda: machine.run(FOLKMOOT, "get", "key"))


def start_compose(machine, image, file):
    """Returns a function that runs Docker Compose on `file`, with paths relative to the site's folder."""
    machine.site.env |= {"FOLKMOOT_IMAGE": load(machine, image), "DOCKER_HOST": "unix:///run/podman.sock"}
    machine.spawn("podman", "system", "service", "--time=0", "unix:///run/podman.sock")
    compose = functools.partial(machine.run, tool("docker-compose"), "--project-directory=.", "--file", file)
    until(lambda: compose("ps"))
    return compose


def test_compose_starts_three_members_that_keep_their_data(machine, image):
    compose = start_compose(machine, image, ROOT / "deploy/compose.yaml")
    compose("up", "--detach")
    until(lambda: machine.run(FOLKMOOT, "put", "key", "kept"))
    machine.run("podman", "healthcheck", "run", "folkmoot-m1-1")
    machine.run(FOLKMOOT, "--endpoints=127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379", "backup", "now")
    compose("down")
    compose("up", "--detach")
    for port in 2379, 22379, 32379:
        assert "kept" in until(lambda: machine.run(FOLKMOOT, f"--endpoints=127.0.0.1:{port}", "get", "key"))


def start_service(machine, compose, service):
    """Starts a service of ETCD_IMAGES. Once it's healthy, returns a function that runs etcdctl in another container."""
    compose("up", "--detach", service)
    until(lambda: machine.run("podman", "healthcheck", "run", f"moved-{service}-1") == "")
    client = ["podman", "run", "--rm", "--network=moved_default", machine.site.env["FOLKMOOT_IMAGE"]]
    return functools.partial(machine.run, *client, "etcdctl", f"--endpoints=http://{service}:2379")


@pytest.mark.parametrize(
    "service, user, has_password",
    [(service, 0, False) for service in ("command", "variables", "full-path", "entry-point", "config-file")]
    + [(service, BITNAMI_USER, False) for service in ("defaults", "v2", "bitnami-path")]
    + [(service, BITNAMI_USER, True) for service in ("password", "secret", "bitnami-file", "cluster")],
)
def test_a_service_for_an_etcd_image_is_healthy_and_keeps_its_data(machine, image, service, user, has_password):
    urls = {"listen-client-urls": "http://0.0.0.0:2379", "advertise-client-urls": f"http://{service}:2379"}
    machine.write("etcd.yaml", urls | {"data-dir": "/var/lib/etcd"})
    machine.write("password", "example\n")
    login = ["--user=root:example"] if has_password else []
    compose = start_compose(machine, image, ETCD_IMAGES)

    etcdctl = start_service(machine, compose, service)
    etcdctl(*login, "put", "key", "kept")
    assert user_of(machine, f"moved-{service}-1") == user
    if has_password:
        with pytest.raises(OSError, match="user name is empty"):
            etcdctl("get", "key")

    compose("down")
    etcdctl = start_service(machine, compose, service)
    assert "kept" in etcdctl(*login, "get", "key")


@pytest.mark.parametrize("service, folder, user", [("variables", ".", 0), ("v2", "data", BITNAMI_USER)])
def test_a_volume_from_an_etcd_image_is_refused_until_it_is_imported(machine, image, service, folder, user):
    etcd = machine.site.member(run(ROOT / "scripts/setup", "which-etcd").strip()).start()
    etcd.put("key", "kept")
    etcd.stop()
    compose = start_compose(machine, image, ETCD_IMAGES)
    compose("create", service)
    volume = machine.run("podman", "volume", "inspect", "--format={{.Mountpoint}}", "moved_data").strip()
    machine.run("cp", "--archive", "--no-target-directory", etcd.data_dir, f"{volume}/{folder}")
    machine.run("chown", "--recursive", user, volume)

    compose("up", "--detach", service)
    assert machine.run("podman", "wait", f"moved-{service}-1") == "1\n"
    command = suggested_import(compose("logs", "--no-log-prefix", service).strip())
    compose("run", "--rm", f"--user={user}", service, *command)

    etcdctl = start_service(machine, compose, service)
    assert "kept" in etcdctl("get", "key")
    assert user_of(machine, f"moved-{service}-1") == user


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

    shell("systemctl stop folkmoot; rm -r /var/lib/folkmoot/* /var/backups/folkmoot/*")
    shell("export HOME=/root; cd; folkmoot cluster init m1=127.0.0.1 --backup-to file:///var/backups/folkmoot")
    shell("install -D -o folkmoot -m 600 /root/cluster.yaml /etc/folkmoot/cluster.yaml; rm -r /root/.config")
    shell("export HOME=/root; timeout 120 systemctl start folkmoot; folkmoot cluster login; folkmoot backup now")
    shell("HOME=/root folkmoot service add agent --agent >>/etc/default/folkmoot-agent; systemctl start folkmoot-agent")
    until(lambda: shell("HOME=/root folkmoot get --prefix services/default.nodes/"))
    shell("dpkg --purge folkmoot")
    assert pid() == 0 and (system / "var/lib/folkmoot/member").exists()
    machine.run("podman", "rm", "--force", "debian")
    shutil.rmtree(system)


def credentials(cluster, user):
    """Writes the certificate of a user to files, and returns the flags for them, which curl takes, too."""
    flags = []
    for flag, entry in ("--cacert", "ca.crt"), ("--cert", "tls.crt"), ("--key", "tls.key"):
        flags += [flag, cluster.machine.write(f"{user}/{entry}", cluster.secret(f"folkmoot-{user}", entry))]
    return flags


def in_pod(cluster, number, *words):
    return cluster.kubectl("exec", f"folkmoot-{number}", "--", "folkmoot", *words, "--endpoints=localhost:2379")


def voter_ids(cluster, number):
    members = json.loads(in_pod(cluster, number, "member", "list", "--write-out=json"))["members"]
    assert not any(member.get("isLearner") for member in members)
    return {member["ID"] for member in members}


def processes(cluster, *numbers):
    """Returns a value that changes if one of these members stops."""
    pods = [cluster.get(f"pod/folkmoot-{number}") for number in numbers]
    assert not any("deletionTimestamp" in pod["metadata"] for pod in pods)
    return [pod["status"]["containerStatuses"][0]["containerID"] for pod in pods]


def wait_for_log(cluster, source, text, *flags):
    until(lambda: text in cluster.kubectl("logs", source, *flags), WAIT_SECONDS)


class Writer:
    """Writes new keys during each step, and checks the quorum and all acknowledged keys after it."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.flags = ["--cacert", cluster.machine.write("ca.crt", cluster.secret("folkmoot-root", "ca.crt"))]
        self.flags += ["--user", f"root:{cluster.secret('folkmoot-passwords', 'root')}"]
        self.numbers = itertools.count()
        self.acknowledged = set()

    def write(self, times, stop):
        while not stop.wait(0.1):
            number = next(self.numbers)
            endpoint = f"--endpoints=folkmoot-{number % 3}.{MEMBERS}:2379"
            put = ["put", f"written/{number}", "value", "--command-timeout=1s", "--dial-timeout=500ms"]
            try:
                self.cluster.machine.run(FOLKMOOT, endpoint, *self.flags, *put)
            except OSError as error:
                if time.monotonic() - times[-1] > WRITE_GAP_SECONDS_MAX / 2:
                    print(time.strftime("%X"), str(error).splitlines()[-1], flush=True)
            else:
                self.acknowledged.add(f"written/{number}")
                times.append(time.monotonic())

    @contextlib.contextmanager
    def during(self, step, voters):
        times = [time.monotonic()]
        stop = threading.Event()
        thread = threading.Thread(target=self.write, args=(times, stop))
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

        gap = max(later - earlier for earlier, later in itertools.pairwise([*times, time.monotonic()]))
        print(f"{step}: {times[-1] - times[0]:.0f} s, {len(times) - 1} writes, longest gap {gap:.1f} s", flush=True)
        assert gap < WRITE_GAP_SECONDS_MAX
        assert len(voter_ids(self.cluster, 0)) == voters
        for number in range(voters):
            stored = until(lambda: in_pod(self.cluster, number, "get", "--prefix", "--keys-only", "written/"))
            assert not self.acknowledged - set(stored.split())


def test_the_chart_keeps_the_quorum_and_all_writes_through_resizes_and_bad_upgrades(machine, image):
    cluster = Kubernetes(machine)
    cluster.start_node(image, QUICK_DNS_SECONDS)
    volumes = [cluster.add_volume(f"data-folkmoot-{number}") for number in range(5)]
    upgrade = functools.partial(cluster.helm, "upgrade", "--reuse-values")
    cluster.helm("install", *QUICK, *WAIT)
    writer = Writer(cluster)

    def check_that_the_rollout_waits(outdated, down):
        names = ",".join(f"folkmoot-{number}" for number in outdated)
        wait_for_log(cluster, "deploy/folkmoot-roll", f"outdated={names} not-serving=folkmoot-{down}\n")
        with pytest.raises(OSError, match="timed out"):
            cluster.kubectl("rollout", "status", "deploy/folkmoot-roll", "--timeout=20s")

    with writer.during("resize to 5", voters=5):
        upgrade("--set=replicas=5", *WAIT)
        with pytest.raises(OSError):
            machine.run(tool("helm"), "rollback", "folkmoot")
        assert "removes no voter" in cluster.kubectl("logs", "job/folkmoot-rollback")
        # Helm leaves a refused rollback pending, and accepts no upgrade until it has returned to the deployed revision.
        machine.run(tool("helm"), "rollback", "folkmoot", 2, *WAIT)
    with writer.during("resize to 3", voters=3):
        upgrade("--set=replicas=3", *WAIT)
    until(lambda: len(cluster.get("pvc")["items"]) == 3)

    with writer.during("upgrade with a pod down", voters=3):
        others = processes(cluster, 1, 2)
        meta = volumes[0] / "data/member/meta"
        hidden = meta.rename(volumes[0] / "meta")
        cluster.kubectl("delete", "pod/folkmoot-0")
        upgrade("--set=settings.max-txn-ops=200")
        good_revision = json.loads(machine.run(tool("helm"), "status", "folkmoot", "--output=json"))["version"]
        check_that_the_rollout_waits(outdated=[1, 2], down=0)
        with pytest.raises(OSError, match="pre-upgrade hooks failed"):
            upgrade("--set=replicas=1")
        assert "folkmoot-0" in cluster.kubectl("logs", "job/folkmoot-resize")
        assert processes(cluster, 1, 2) == others

        hidden.rename(meta)
        cluster.kubectl("delete", "pod/folkmoot-0")
        cluster.kubectl("rollout", "status", "deploy/folkmoot-roll", "--timeout=10m")
        assert not set(processes(cluster, 1, 2)) & set(others)

    with writer.during("upgrade to a broken image", voters=3):
        before = processes(cluster, 0, 1, 2)
        with pytest.raises(OSError, match="pre-upgrade hooks failed"):
            upgrade("--set=image.repository=localhost/pause", "--set-string=image.tag=1")
        assert processes(cluster, 0, 1, 2) == before

    with writer.during("upgrade in which only the server fails, and rollback", voters=3):
        others = processes(cluster, 0, 1)
        upgrade("--set=settings.no-such-flag=1")
        check_that_the_rollout_waits(outdated=[0, 1], down=2)
        machine.run(tool("helm"), "rollback", "folkmoot", good_revision, *WAIT)
        assert processes(cluster, 0, 1) == others

    with writer.during("new StatefulSet for larger volumes, and new hosts", voters=3):
        before = processes(cluster, 0, 1, 2)
        cluster.kubectl("delete", "statefulset/folkmoot", "--cascade=orphan")
        upgrade("--set=storage.size=16Gi,tls.hosts={store.example.com}", *WAIT)
        for number in range(3):
            route = ["--connect-to", f"::folkmoot-{number}.{MEMBERS}:"]
            until(lambda: machine.run("curl", "-fsS", *writer.flags, *route, "https://store.example.com:2379/readyz"))
        assert processes(cluster, 0, 1, 2) == before


def test_the_chart_moves_in_from_etcd_and_returns_from_one_member_with_passwords(machine, image):
    cluster = Kubernetes(machine)
    cluster.start_node(image, QUICK_DNS_SECONDS)
    for number in range(3):
        cluster.add_volume(f"data-folkmoot-{number}")
    upgrade = functools.partial(cluster.helm, "upgrade", "--reuse-values", *WAIT)
    etcd = f"http://{NODE}:2379"
    program = run(ROOT / "scripts/setup", "which-etcd").strip()
    machine.spawn(program, f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}")
    until(lambda: machine.run(FOLKMOOT, "--endpoints", etcd, "put", "early", "kept"))

    values = f"--set=tls.clients=none,auth.enabled=false,importArgs={{--from={etcd},--follow}}"
    cluster.helm("install", *QUICK, values)
    for number in range(3):
        wait_for_log(cluster, f"folkmoot-{number}", "Caught up", "--container=import")
    machine.run(FOLKMOOT, "--endpoints", etcd, "put", "late", "kept")
    # The fence ends the container in which it runs.
    with contextlib.suppress(OSError):
        cluster.kubectl("exec", "folkmoot-0", "-c", "import", "--", "folkmoot", "import", "--from", etcd, "--fence")
    cluster.kubectl("rollout", "status", "deploy/folkmoot-roll", "--timeout=5m")
    get_all = ["get", "--prefix", ""]
    assert until(lambda: machine.run(FOLKMOOT, f"--endpoints={STORE}:2379", *get_all)).count("kept") == 2
    cluster.kubectl("delete", "pod/folkmoot-2")
    wait_for_log(cluster, "folkmoot-2", "nothing is imported", "--container=import")

    upgrade("--set-json=importArgs=[]", "--set=auth.enabled=true")
    with pytest.raises(OSError, match="user name is empty"):
        machine.run(FOLKMOOT, f"--endpoints={STORE}:2379", *get_all)
    upgrade("--set=replicas=1")
    assert len(voter_ids(cluster, 0)) == 1
    until(lambda: len(cluster.get("pvc")["items"]) == 1)
    for number in 1, 2:
        cluster.add_volume(f"data-folkmoot-{number}")
    upgrade("--set=replicas=3")
    assert len(voter_ids(cluster, 0)) == 3
    assert all(until(lambda: in_pod(cluster, number, *get_all)).count("kept") == 2 for number in range(3))


def test_agents_log_in_by_their_service_account_and_a_new_rule_reaches_all_members(machine, image):
    cluster = Kubernetes(machine)
    cluster.start_node(image, QUICK_DNS_SECONDS)
    for number in range(3):
        cluster.add_volume(f"data-folkmoot-{number}")
    old, new = (f"{name}-0123456789abcdef" for name in ("old", "new"))
    cluster.create("Secret", "tokens", stringData={"tokens": f"{old} register:*"})
    agents = "--set=agent.enabled=true,agent.register=true,agent.tokenSecret=tokens"
    cluster.helm("install", *QUICK, MUTUAL, agents, "--set=auth.serviceAccounts.enabled=true", *WAIT)
    certificate = credentials(cluster, "anonymous-agent")

    def register(token, name):
        url = "https://folkmoot-agent.default.svc.cluster.local:8500/v1/agent/service/register"
        body = json.dumps({"Name": name, "Address": "10.1.2.3"})
        machine.run("curl", "-fsS", "-m20", "-XPUT", *certificate, "--oauth2-bearer", token, "--json", body, url)
        return in_pod(cluster, 0, "get", "--prefix", "--keys-only", f"services/default/{name}/").strip()

    def get(number, *login):
        return machine.run(FOLKMOOT, f"--endpoints=folkmoot-{number}.{MEMBERS}:2379", *certificate, *login, "get", key)

    key = until(lambda: register(old, "api"), WAIT_SECONDS)
    assert "k8s:system:serviceaccount:default:folkmoot-agent" in in_pod(cluster, 0, "history", key)
    with pytest.raises(OSError, match="permission denied"):
        get(0)

    login = "--user=k8s:" + cluster.kubectl("create", "token", "default", "--audience=folkmoot").strip()
    with pytest.raises(OSError, match=" rule"):
        get(0, login)
    cluster.kubectl("patch", "secret/tokens", "--patch", json.dumps({"stringData": {"tokens": f"{new} register:*"}}))
    rules = json.dumps([{"claims": {"sub": "system:serviceaccount:default:default"}, "roles": ["root"]}])
    cluster.helm("upgrade", "--reuse-values", f"--set-json=auth.serviceAccounts.rules={rules}", *WAIT)
    for number in range(3):
        until(lambda: "10.1.2.3" in get(number, login))

    wait_for_log(cluster, "daemonset/folkmoot-agent", "reloaded the token file")
    until(lambda: register(new, "web"))
    with pytest.raises(OSError, match="403"):
        register(old, "web")


def test_the_chart_survives_the_loss_of_one_volume_and_then_of_all(machine, image):
    cluster = Kubernetes(machine)
    cluster.start_node(image)
    volumes = [cluster.add_volume(f"data-folkmoot-{number}") for number in range(3)]
    cluster.add_volume("backups")
    claim = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    cluster.create("PersistentVolumeClaim", "backups", spec=claim)
    token, url = "0123456789abcdef" * 2, "file:///var/backups/folkmoot"
    cluster.create("Secret", "secrets", stringData={"tokens": f"{token} read register:*", "key": "A" * 43 + "="})
    values = [
        ONE_NODE,
        MUTUAL,
        "--set=agent.enabled=true,agent.register=true,agent.tokenSecret=secrets",
        f"--set=backup.to={url},backup.claim=backups,backup.keySecret=secrets",
    ]
    folkmoot = functools.partial(in_pod, cluster)
    voters = functools.partial(voter_ids, cluster)

    def evict(name):
        body = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})
        return cluster.kubectl("create", f"--raw=/api/v1/namespaces/default/pods/{name}/eviction", "-f-", stdin=body)

    cluster.helm("install", *values, *WAIT)
    folkmoot(0, "put", "key", "kept")
    until(lambda: cluster.kubectl("exec", "folkmoot-0", "--", "folkmoot", "inspect"))

    # The services, by their names and with verified certificates.
    root = credentials(cluster, "root")
    curl = functools.partial(machine.run, "curl", "-fsS", "--max-time", "20", "--cacert", "root/ca.crt")
    store, agent = f"https://{STORE}:2379", "folkmoot-agent.default.svc.cluster.local"
    until(lambda: curl(*root, f"{store}/readyz"))
    with pytest.raises(OSError):
        curl(f"{store}/readyz")
    with pytest.raises(OSError, match="permission denied"):
        machine.run(FOLKMOOT, "--endpoints", store, *credentials(cluster, "agent"), "get", "key")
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

    def install_on_empty_volumes():
        machine.run(tool("helm"), "uninstall", "folkmoot", "--cascade=foreground", "--wait")
        until(lambda: not cluster.get("pods")["items"])
        for volume in volumes:
            shutil.rmtree(volume / "data")
        cluster.helm("install", *values)
        wait_for_log(cluster, "folkmoot-0", "a restore of its backups")

    def check_restored():
        for number in range(3):
            assert "kept" in until(lambda: folkmoot(number, "get", "key"), WAIT_SECONDS)
        assert "Status: true" in folkmoot(0, "auth", "status")

    install_on_empty_volumes()
    lines = map(json.loads, cluster.kubectl("logs", "folkmoot-0").splitlines())
    command = next(line["restore"] for line in lines if "restore" in line)
    cluster.kubectl("exec", "folkmoot-0", "--", *shlex.split(command))
    check_restored()

    install_on_empty_volumes()
    cluster.helm("upgrade", "--reuse-values", "--set=backup.restoreIfEmpty=true", *WAIT)
    check_restored()
    before = json.loads(folkmoot(0, "put", "later", "kept", "--write-out=json"))["header"]["revision"]
    cluster.kubectl("delete", "pods", "--selector=app.kubernetes.io/component=member")
    check_restored()
    # Another restore would raise the revision by a billion.
    assert 0 <= json.loads(folkmoot(0, "get", "later", "--write-out=json"))["header"]["revision"] - before < 1000
