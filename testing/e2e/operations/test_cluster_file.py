"""The setup of docs/guides/production.md, and the procedures that change it while a service keeps working."""

import hashlib
import json
import re
import shlex
import shutil
import socket
import ssl
import subprocess
import urllib.request

import pytest
from file_cluster import FILE, FileCluster, Machine, Service, variables_in
from harness import FOLKMOOT, HOST, ROOT, ErrorResponse, b64, start_all, until
from test_upgrades import NEXT_RELEASE

LIFETIME_SECONDS = 4


def content_of(folder):
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in folder.rglob("*") if path.is_file()}


def refusal_of(member, *flags):
    assert not member.launch(*flags).comes_up() and member.wait() == 1
    return member.latest_log()


def test_the_guide_leads_to_a_monitored_cluster_an_agent_and_a_service(site):
    guide = (ROOT / "docs/guides/production.md").read_text()
    commands = "".join(re.findall(r"```sh\n(.*?)```", guide, re.S)).replace("\\\n", "").splitlines()
    assert len(commands) <= 10

    members = [Machine(site, f"m{number}") for number in (1, 2, 3)]
    service, agent, prometheus = site.address(), site.address(), site.address()
    places = {f"m{number}=10.0.0.{number}": member.spec for number, member in enumerate(members, 1)}
    places |= {
        "s3://backups/folkmoot": f"file://{site.folder}/backups",
        "10.0.0.7": HOST,
        "8080": service.split(":")[1],
    }
    (site.folder / "backups").mkdir()
    site.env |= {
        "HOME": str(site.folder),
        "TMPDIR": str(site.folder),
        "PATH": f"{site.link('folkmoot').parent}:{site.env['PATH']}",
    }

    def command(part):
        [line] = [line for line in commands if part in line]
        for place, replacement in places.items():
            line = line.replace(place, replacement)
        return line

    site.run("-ec", command("cluster init"), program="sh")
    assert (site.folder / FILE).stat().st_mode & 0o777 == 0o600
    for member in members:
        shutil.copy(site.folder / FILE, member.file)
        member.tls = ssl.create_default_context(cadata=site.run("cluster", "export", "ca"))
    start_all(members)

    # The agent and the service run on another machine, which has neither the context nor the file.
    elsewhere = {"HOME": "/nonexistent"}
    variables = variables_in(site.run("-ec", command("add agent").partition(" | ")[0], program="sh"))
    listeners = [f"--http-listen={agent}", "--dns-listen=off", "--xds-listen=off", "--data-dir=agent", "--node=host"]
    site.spawn(FOLKMOOT, "agent", *listeners, log=site.folder / "agent.log", env=variables | elsewhere)
    notes = site.run("-ec", command("> shop.env"), program="sh")
    assert "expires at" in notes and "folkmoot service add shop --new-token" in notes
    site.spawn("sh", "-c", command("registry register"), log=site.folder / "shop.log", env=elsewhere)

    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    until(lambda: json.load(browser.open(f"http://{agent}/v1/health/service/shop?passing")))
    until(lambda: "host" in site.run("get", "--prefix", "--keys-only", "services/default.nodes/"))

    site.run("registry", "expect", "shop", "--min=2")
    site.run("-ec", command("--prometheus"), program="sh")
    config = site.folder / "monitoring/prometheus.yml"
    config.write_text(config.read_text().replace("15s", "1s"))
    site.spawn(
        *shlex.split(command("--config.file")), f"--web.listen-address={prometheus}", log=site.folder / "prometheus.log"
    )

    def query(expression):
        return json.load(browser.open(f"http://{prometheus}/api/v1/query?query={expression}"))["data"]["result"]

    until(lambda: len(query("up==1")) == 3 and query('folkmoot_problems{subject="shop"}'))
    assert json.load(browser.open(f"http://{prometheus}/api/v1/rules"))["data"]["groups"]
    assert not any(b"shop" in member.request("/metrics") for member in members)

    site.run("backup", "now")
    site.run("backup", "verify", "backups", fails=True)
    site.run("backup", "verify", "backups", "--cluster-file", FILE)
    assert any('"user":"token:shop"' in (member.data_dir / "audit.log").read_text() for member in members)
    with pytest.raises(ErrorResponse, match="user name is empty"):
        members[0].keys()


def test_members_are_added_removed_and_replaced_without_a_failed_write(site):
    cluster = FileCluster(site, count=1).start()
    first = cluster.members[0]
    with Service(site).working() as service:
        cluster.add("m2")
        third = cluster.add("m3")
        observer = cluster.add("o1", "--observer")
        cluster.is_healthy()
        assert cluster.roles() == {"m1": "voter", "m2": "voter", "m3": "voter", "o1": "observer"}
        service.variables["FOLKMOOT_ENDPOINTS"] = ",".join(member.url for member in cluster.members[:3])
        observer.kill()
        shutil.rmtree(observer.data_dir)
        observer.launch()
        until(lambda: "`cluster add --observer`" in observer.latest_log())
        observer.kill()
        site.run("cluster", "remove", observer.name)
        cluster.members.remove(observer)
        cluster.remove(cluster.add("o1", "--observer"))

        cluster.remove(third)
        fourth = cluster.add("m4")
        service.variables["FOLKMOOT_ENDPOINTS"] = ",".join(member.url for member in cluster.members)
        cluster.is_healthy()

        # The others learn of m4 only from their files, because they haven't restarted.
        fourth.kill()
        shutil.rmtree(fourth.data_dir)
        fourth.start()
        cluster.is_healthy()
        assert cluster.roles() == {"m1": "voter", "m2": "voter", "m4": "voter"}

    # The member that began alone must not begin again.
    for member in cluster.members:
        member.stop()
    shutil.rmtree(first.data_dir)
    first.launch()
    until(lambda: "member has no data, waiting for m2" in first.latest_log())
    start_all(cluster.members[1:])
    first.ready()
    assert cluster.is_healthy() and service.has_all_writes()


def test_the_command_of_member_add_works_and_an_outdated_file_is_reported(site):
    cluster = FileCluster(site).start()
    # The printed command takes the port before the peer port for clients.
    port = site.port(count=2)
    assert "use TLS" in site.run("member", "add", "m4", f"--peer-urls=http://{HOST}:{port + 1}", fails=True)

    # A new cluster refuses a change of its members for five seconds.
    printed = cluster.once_it_succeeds("member", "add", "m4", f"--peer-urls=https://{HOST}:{port + 1}", "--learner")
    serve, add = (shlex.split(line)[1:] for line in re.findall(r"folkmoot (?:serve|cluster add) .*", printed))
    member = Machine(site, "m4")
    member.launch_command([FOLKMOOT, *serve], {"FOLKMOOT_CLUSTER_FILE": "-/etc/folkmoot/cluster.yaml"})
    until(lambda: cluster.roles().get("m4") == "voter")
    assert "the cluster file of m1 lacks the member" in cluster.once_it_succeeds("inspect")

    site.run(*add)
    cluster.distribute()
    until(lambda: "the cluster file of m1" not in cluster.once_it_succeeds("inspect"))


def test_inspect_reaches_a_learner_with_a_password(site):
    cluster = FileCluster(site, count=1).start()
    member = Machine(site, "m2")
    site.run("cluster", "add", member.spec)
    cluster.members.append(member)
    cluster.distribute()
    member.launch("--initial-cluster-state=existing").ready(lambda: member.request("/livez"))

    def report():
        done = site.spawn(FOLKMOOT, "inspect", log=site.folder / "inspect.log", stdout=subprocess.PIPE)
        return done.communicate()[0]

    assert "respond" not in until(lambda: "member promote" in (text := report()) and text)


def test_an_upgrade_and_new_keys_cost_no_write(site):
    cluster = FileCluster(site).start()
    with Service(site).working() as service:
        old_ca = dict(service.variables)
        site.run("cluster", "rotate", "ca")
        assert "--finish" in site.run("cluster", "rotate", "ca", fails=True)
        assert "m1 doesn't use the new CA yet" in site.run("cluster", "rotate", "ca", "--finish", fails=True)

        for member in cluster.members:
            member.program = NEXT_RELEASE
        cluster.restart_in_turn(service.advance)
        assert "Upgrade finalized" in site.run("upgrade", "finalize")
        service.variables |= variables_in(site.run("cluster", "export", "ca-variable"))

    # A process keeps the variables that it has started with.
    until(lambda: not service.run("get", "--prefix", "services/default/shop/"))
    with service.working():
        site.run("cluster", "rotate", "ca", "--finish")
        site.run("cluster", "rotate", "password")
        site.run("cluster", "rotate", "backup-key")
        assert "rotate password" in site.run("cluster", "login", fails=True)
        cluster.restart_in_turn(service.advance)

    site.run("get", "key", fails=True)
    site.run("cluster", "login")
    cluster.is_healthy()
    assert "certificate" in site.run("get", "apps/shop/0", env=old_ca, fails=True)


def test_certificates_are_renewed_through_several_lifetimes(site):
    cluster = FileCluster(site, settings=[f"cert-lifetime: {LIFETIME_SECONDS}s", "cert-hosts: [store.test]"]).start()
    first, second, _ = cluster.members

    def expiry():
        host, port = first.endpoint.split(":")
        with (
            socket.create_connection((host, port)) as plain,
            first.tls.wrap_socket(plain, server_hostname="store.test") as tls,
        ):
            return ssl.cert_time_to_seconds(tls.getpeercert()["notAfter"])

    start = expiry()
    with Service(site).working():
        until(lambda: expiry() >= start + 3 * LIFETIME_SECONDS)
        # New connections between members need current certificates on both sides.
        second.kill()
        second.start()
    assert "expire" not in site.run("inspect")


def test_a_cluster_is_restored_with_nothing_but_its_file(site):
    (site.folder / "backups").mkdir()
    cluster = FileCluster(site, backups=f"file://{site.folder}/backups").start()
    service = Service(site)
    service.write()
    site.run("backup", "now")
    # A restore must also read the backups from before a change of the key.
    site.run("cluster", "rotate", "backup-key")

    def lose_everything():
        for member in cluster.members:
            member.kill()
            shutil.rmtree(member.data_dir)
        shutil.rmtree(site.folder / "contexts")
        cluster.distribute()

    lose_everything()
    for member in cluster.members:
        site.run("backup", "restore", "backups", *member.identity())
    start_all(cluster.members)
    site.run("cluster", "login", "--cluster-file", cluster.members[0].file)
    service.write()
    site.run("backup", "now")

    lose_everything()
    for member in cluster.members:
        member.launch()
    first = cluster.members[0]
    command = until(lambda: re.search(r'"restore":"folkmoot (.*?)"', first.latest_log()))[1]
    site.run(*shlex.split(command))
    for member in cluster.members:
        member.ready()
    site.run("cluster", "login")
    assert cluster.is_healthy() and service.has_all_writes()


def test_a_wrong_file_is_refused_and_changes_nothing(site):
    cluster = FileCluster(site).start()
    member = cluster.members[0]
    own = member.file.read_text()
    site.run(
        "cluster", "init", *(member.spec for member in cluster.members), "--no-backups", "--cluster-file=other.yaml"
    )
    other = (site.folder / "other.yaml").read_text()

    member.file.write_text(other)
    until(lambda: "the file is from another cluster" in member.latest_log())
    member.stop()
    before = content_of(member.data_dir / "member")
    for text, reason in [
        (other, "the cluster file is from another cluster than the data"),
        (own[:-40], "copy it again"),
        (re.sub('root-password: "', 'root-password: "x', own), "its secrets are damaged"),
        (own.replace("bcrypt-cost: 4", "bcrypt-cost: 99"), "bcrypt-cost in the cluster file"),
        (own.replace("  m1:", "  one:"), "no such member"),
    ]:
        member.file.write_text(text)
        assert reason in refusal_of(member)
    member.file.write_text(own)
    assert "remove --initial-cluster-token" in refusal_of(member, "--initial-cluster-token=prod")
    member.file.unlink()
    assert "cannot read the cluster file" in refusal_of(member)
    listeners = [f"--listen-{side}-urls=http://{HOST}:0" for side in ("client", "peer")]
    assert "start with --cluster-file" in refusal_of(member, f"--cluster-file=-{member.file}", *listeners)
    assert content_of(member.data_dir / "member") == before

    shutil.rmtree(member.data_dir)
    member.file.write_text(other)
    member.launch()
    until(lambda: "fails the TLS handshake" in member.latest_log())
    assert not (member.data_dir / "member").exists()


def test_an_outdated_copy_brings_no_secret_back(site):
    cluster = FileCluster(site, count=1).start()
    member = cluster.members[0]
    old = shutil.copy(cluster.file, site.folder / "old.yaml")
    site.run("cluster", "rotate", "backup-key")
    cluster.restart_in_turn()

    colleague = {"FOLKMOOT_CONTEXTS_FILE": str(site.folder / "colleague/contexts.json")}
    for command in "rotate password", "add m2=127.0.0.1:1":
        for env in colleague, None:
            assert "outdated copy" in site.run("cluster", *command.split(), "--cluster-file", old, env=env, fails=True)

    assert "outdated copy" in site.run("cluster", "export", "ca", "--cluster-file", old, fails=True)
    # If two copies have diverged, neither is current.
    other = {"FOLKMOOT_CONTEXTS_FILE": str(site.folder / "other/contexts.json")}
    site.run("cluster", "login", "--cluster-file", old, env=other)
    site.run("member", "list", env=other)

    shutil.copy(old, member.file)
    until(lambda: "outdated copy" in member.latest_log())
    member.stop()
    # Nobody can tell that a copy has diverged while the cluster is down, except a member.
    rotation = ["cluster", "rotate", "password", "--cluster-file", member.file, "--command-timeout=1s"]
    assert "--force" in site.run(*rotation, env=colleague, fails=True)
    site.run(*rotation, "--force", env=colleague)
    assert "outdated copy" in refusal_of(member)

    cluster.file.write_text(cluster.file.read_text().replace("bcrypt-cost: 4", "auto-compaction-retention: 1day"))
    assert "such as 24h" in site.run("cluster", "rotate", "password", fails=True)


def test_init_overwrites_nothing_and_asks_for_backups(site):
    site.env["HOME"] = str(site.folder)
    init = ["cluster", "init", "m1=10.0.0.1"]
    assert "--no-backups" in site.run(*init, fails=True)
    assert "same name" in site.run(*init, "m1=10.0.0.2", "--no-backups", fails=True)
    site.run(*init, "--no-backups", "--context=prod")
    before = content_of(site.folder)

    assert "the file exists" in site.run(*init, "--no-backups", fails=True)
    assert "the context exists" in site.run(
        *init, "--no-backups", "--context=prod", "--cluster-file=b.yaml", fails=True
    )
    assert content_of(site.folder) == before
    assert "--name" in site.run("serve", "--cluster-file", FILE, fails=True)


def test_a_service_fills_only_its_own_quota_and_only_a_scraper_with_a_login_sees_its_name(site):
    settings = ["quota-backend-bytes: 16MiB", "service-quotas: [billing:keys=1]"]
    member = FileCluster(site, count=1, settings=settings).start().members[0]
    shop, billing = Service(site), Service(site, "billing")

    assert "another purpose" in site.run("service", "add", "shop", "--agent", "--new-token", fails=True)
    site.run("-c", f"{FOLKMOOT} service add lost >/dev/full", program="sh", fails=True)
    assert "lost" not in site.run("token", "list")

    value = "v" * 100_000
    for number in range(10):
        shop.run("put", f"apps/shop/big{number}", value)
    assert f"--service-quotas=shop:bytes={2**20}" in shop.run("put", "apps/shop/more", value, fails=True)
    billing.write()
    assert "--service-quotas=billing:keys=1" in billing.run("put", "apps/billing/more", "v", fails=True)

    # Neither an operator nor the service's locks are held up by its data.
    site.run("put", "apps/shop/more", "v" * 50_000)
    shop.run("put", "apps/shop/small", "v", fails=True)
    shop.run("lock", "apps/shop/lock", "true")

    # An agent registers all services, so one of them can't use up its room.
    agent = variables_in(site.run("service", "add", "agent", "--agent")) | {"FOLKMOOT_CONTEXTS_FILE": "/dev/null"}
    for number in range(12):
        site.run("put", f"services/default/billing/{number}", value)
    site.run("put", "services/default/other/a", "v", env=agent)

    site.run("service", "add", "monitor", "--prometheus=monitoring")
    site.run("user", "add", "kim:secret")
    site.run("user", "grant-role", "kim", "service/monitor")
    token = (site.folder / "monitoring/token").read_text()
    logins = {
        f"Bearer {token}": True,
        f"Basic {b64('kim:secret')}": True,
        f"Basic {b64('kim:wrong')}": False,
        f"Bearer {token[:-1]}!": False,
        f"Bearer {shop.variables['FOLKMOOT_PASSWORD']}": False,
        None: False,
    }
    for login, sees_names in logins.items():
        metrics = member.request("/metrics", token=login)
        assert b'folkmoot_prefix_quota_used{prefix="service/' in metrics
        assert (b"shop" in metrics) == sees_names, login

    shop.run("delete", "--prefix", "apps/shop/big")
    shop.run("put", "apps/shop/small", "v")
    quota = b'folkmoot_prefix_quota_used{prefix="service/billing"'
    assert quota in member.request("/metrics", token=f"Bearer {token}")
    site.run("service", "delete", "billing", "--yes")
    assert quota not in member.request("/metrics", token=f"Bearer {token}")
