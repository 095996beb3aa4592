"""Brings real members into the states of docs/reference/alerts.md, and checks `inspect` and the alerts."""

import contextlib
import json
import random
import re
import shutil
import socket
import subprocess
import threading
import time
import urllib.error
import urllib.request

import pytest
from harness import HANG_SECONDS, HOST, ErrorResponse, b64, form_cluster, start_all, until
from inspection import expect, firing, run_inspect

# Shortens each run in which a member hangs. A run that this makes too short is repeated.
QUICKLY = "--command-timeout=1s"
NO_SYNC = "--unsafe-no-fsync"


def nightly(*values):
    return pytest.param(*values, marks=pytest.mark.nightly)


def id_of(member):
    return int(member.call("maintenance/status")["header"]["member_id"])


def lead(member, members):
    member.site.run("move-leader", f"{id_of(member):x}", "--endpoints", ",".join(one.endpoint for one in members))


# Members.


def test_hanging_members_degrade_the_cluster_and_then_fail_it(site):
    first, second, third = members = start_all(site.cluster())
    expect(first, "sound")
    assert firing(*members) == set()

    lead(first, members)
    third.pause()
    # The endpoint that hangs comes first.
    assert "m3 does not respond" in expect(third, "degraded", "member-down", QUICKLY, "--endpoints", first.endpoint)
    second.pause()
    expect(first, "failed", "no-quorum member-down", QUICKLY)
    first.pause()
    done = run_inspect(first, QUICKLY)
    assert done.returncode == 1 and "nothing was checked" in done.stderr
    assert run_inspect(first, "--endpoints=ftp://nowhere", QUICKLY).returncode == 2


@pytest.mark.nightly
def test_stalled_disks_are_reported_although_the_raft_leader_stays(site):
    first, second, third = members = start_all(site.cluster())
    lead(first, members)
    # A disk only stalls on a write.
    site.repeat(0.2, first.put, "key", "value")

    def listed():
        command = [site.folkmoot, "problems", "--endpoints", first.endpoint]
        done = subprocess.run(command, env=site.env, capture_output=True, text=True, timeout=HANG_SECONDS)
        return done.stdout if "no-quorum" in done.stdout else None

    with site.stalled_disks([third.process]):
        assert "m3 has been waiting" in expect(first, "degraded", "disk-stalled", QUICKLY)
        assert "DiskStalled" in firing(*members)

        with site.stalled_disks([second.process]), site.stalled_disks([first.process]):
            problems = until(listed)
            assert "accepts no writes, because" in problems and "m3 has a stalled disk" in problems
            expect(first, "failed", "no-quorum disk-stalled", QUICKLY)
            assert first.is_leader()

    expect(first, "sound")
    assert firing(*members) == set()


@pytest.mark.nightly
@pytest.mark.parametrize("login", [[], ["--user=root:secret"]])
def test_the_answer_takes_under_five_seconds_however_many_members_hang(site, login):
    members = start_all(site.cluster(5))
    lead(members[0], members)
    if login:
        members[0].run("user", "add", "root:secret")
        members[0].run("auth", "enable")

    for member, exit_code in zip(reversed(members), [3, 3, 1, 1, 1], strict=True):
        member.pause()
        began = time.monotonic()
        done = run_inspect(member, "--endpoints", members[0].endpoint, *login)
        assert time.monotonic() - began < 5
        assert done.returncode == exit_code, done


@contextlib.contextmanager
def forwarded(port, target_port, throttle=lambda data: None):
    """Forwards connections until the end of the block, and then cuts them. Yields the listener."""
    listener = socket.create_server((HOST, port))
    sockets = [listener]

    def copy(source, target):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                throttle(data)
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def accept():
        with contextlib.suppress(OSError):
            while True:
                pair = [listener.accept()[0], until(lambda: socket.create_connection((HOST, target_port)))]
                sockets.extend(pair)
                for direction in pair, pair[::-1]:
                    threading.Thread(target=copy, args=direction, daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()
    try:
        yield listener
    finally:
        for one in sockets:
            with one, contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)


def test_a_member_that_only_clients_reach_is_reported(site):
    first, _, third = members = site.cluster()
    hidden_port = site.port()
    third.listen_peer = f"http://{HOST}:{hidden_port}"
    with forwarded(int(third.peer.rpartition(":")[2]), hidden_port):
        lead(first, start_all(members))
        expect(first, "sound")

    assert "m1 cannot connect to m3" in expect(first, "degraded", "member-stalled peers-disconnected", QUICKLY)
    assert "PeerDisconnected" in firing(*members)


def test_a_wrong_peer_url_is_reported_while_the_old_connections_work(site):
    first, second, third = members = start_all(site.cluster())
    update = ["member", "update", f"{id_of(third):x}", "--peer-urls"]
    first.run(*update, second.peer.replace("http", "https"))
    assert "cannot connect to m3" in expect(first, "degraded", "peers-disconnected")
    assert firing(*members) == {"PeerDisconnected"}

    first.run(*update, third.peer)
    expect(first, "sound")


@pytest.mark.nightly
def test_a_firewall_that_blocks_only_new_connections_is_reported(site):
    first, _, third = members = site.cluster()
    hidden_port = site.port()
    third.listen_peer = f"http://{HOST}:{hidden_port}"
    with forwarded(int(third.peer.rpartition(":")[2]), hidden_port) as listener:
        start_all(members)
        expect(first, "sound")
        listener.shutdown(socket.SHUT_RDWR)
        assert "cannot connect to m3" in expect(first, "degraded", "peers-disconnected")


def test_each_step_of_an_unfinished_growth_is_reported(site):
    first = site.member().start()
    _, second = form_cluster([first, site.member()])
    first.run("member", "add", second.name, "--learner", "--peer-urls", second.peer)
    assert "never started" in expect(first, "degraded", "member-down")

    second.launch("--initial-cluster-state=existing")
    expect(first, "degraded", "learner")
    until(lambda: first.call("cluster/member/promote", ID=id_of(second)))
    expect(first, "degraded", "two-voters")


def test_a_member_that_receives_its_snapshot_shows_its_progress_and_is_not_called_lost(site):
    first = site.member().start(NO_SYNC, "--snapshot-catchup-entries=1")
    for number in range(20):
        first.put(f"key{number}", random.Random(number).randbytes(1_000_000))
    _, second = form_cluster([first, site.member()])
    first.run("member", "add", second.name, "--learner", "--peer-urls", second.peer)

    hidden_port = site.port()
    second.listen_peer = f"http://{HOST}:{hidden_port}"
    monitor = f"http://{site.address()}"
    has_looked = threading.Event()
    bytes_per_second = 500_000

    def throttle(data):
        has_looked.wait(len(data) / bytes_per_second)

    def progress():
        report = json.loads(run_inspect(first, QUICKLY).stdout or "{}")
        return any(member.get("snapshot", {}).get("bytes") for member in report.get("members", [])) and report

    def readiness():
        with pytest.raises(urllib.error.HTTPError) as refusal:
            urllib.request.urlopen(f"{monitor}/readyz")
        return refusal.value.read().decode()

    with forwarded(int(second.peer.rpartition(":")[2]), hidden_port, throttle):
        second.launch("--initial-cluster-state=existing", "--listen-metrics-urls", monitor)
        advice = str(until(progress)["attention"])
        assert "is receiving a snapshot" in advice and "member remove" not in advice
        until(lambda: re.search("receiving a snapshot: [1-9]", readiness()))
        assert re.search(rb"folkmoot_snapshot_transferred_bytes{.*} [1-9]", first.request("/metrics"))
        assert all("snapshot transfer in progress" in member.latest_log() for member in (first, second))

        has_looked.set()
        expect(first, "degraded", "learner")


def test_settings_that_must_agree_are_compared_by_their_effect(site):
    (site.folder / "key").write_text("hunter2" * 8)
    issuer = {"name": "ci", "issuer": "https://hunter2.invalid", "audience": "store", "keys-file": "missing"}
    rules = [{"claims": {"sub": "hunter2"}, "roles": ["reader"]}]
    (site.folder / "issuers").write_text(json.dumps({"issuers": [issuer | {"rules": rules}]}))
    different = """--quota-backend-bytes=-1 --compact-near-quota=false --prefix-quotas=hunter2/:keys=1
        --max-request-bytes=99999 --max-txn-ops=99 --max-leases=99 --max-users=99 --max-roles=99
        --auth-token=jwt,sign-method=HS256,priv-key=key --auth-token-ttl=99 --issuers-file=issuers
        --election-timeout=1500 --heartbeat-interval=99 --auto-compaction-retention=2h --max-learners=2
        --strict-reconfig-check=false --feature-gates=LeaseCheckpoint=true
        --backup-interval=2h --backup-changes-interval=9s --backup-keep=24h,7d""".split()

    first, _, third = members = site.cluster(flags=[f"--backup-to=file://{site.folder}/backups"])
    for member in members:
        member.flags += ["--prefix-quotas=a/:keys=1,b/:keys=2", "--auto-compaction-retention=1"]
    third.flags += ["--prefix-quotas=b/:keys=2,a/:keys=1", "--auto-compaction-retention=60m"]
    third.flags += [f"--quota-backend-bytes={2 << 30}", "--max-watches=99"]
    start_all(members)
    expect(first, "sound")

    third.stop()
    third.start(*different)
    problems = expect(first, "degraded", "settings issuer-keys").splitlines()
    text = "\n".join(problem for problem in problems if problem.startswith("members differ"))
    assert set(re.findall(r"differ in (\S+)", text)) == {flag.partition("=")[0] for flag in different}
    assert "1500 on m3" in text and "hunter2" not in text


def test_one_member_cannot_respond_for_the_others(site):
    members = site.cluster()
    start_all(members, "--advertise-client-urls", members[0].url)
    assert "leads to another member" in expect(members[0], "degraded", "member-down")
    expect(members[0], "sound", "", *(f"--endpoints={member.endpoint}" for member in members))


def test_nothing_unchecked_is_called_sound(site):
    member, other, etcd = start_all([site.member(), site.member(), site.member("etcd")])
    assert "were not checked" in expect(etcd, "degraded", "unchecked")
    expect(member, "failed", "other-cluster", "--endpoints", other.endpoint)
    expect(member, "degraded", "unchecked", "--endpoints", site.address())

    member.run("user", "add", "root:secret")
    member.run("user", "add", "ann:secret")
    member.run("auth", "enable")
    expect(member, "sound", "", "--user=root:secret")
    assert "permission denied" in expect(member, "degraded", "unchecked", "--user=ann:secret")
    text = member.run("inspect", "--user=ann:secret", "--no-hash")
    assert "Not checked" in text and "Nothing needs attention" not in text


@pytest.mark.nightly
def test_a_wrong_clock_is_reported(site):
    (site.folder / "clock.c").write_text("""
        #include <sys/syscall.h>
        #include <time.h>
        #include <unistd.h>
        int clock_gettime(clockid_t clock, struct timespec *time) {
            int result = syscall(SYS_clock_gettime, clock, time);
            if (clock == CLOCK_REALTIME) time->tv_sec += 600;
            return result;
        }""")
    site.run("-shared", "-fPIC", "clock.c", "-o", "clock.so", program="cc")
    first, *others = site.cluster()
    first.launch(env={"LD_PRELOAD": str(site.folder / "clock.so")})
    start_all(others)
    assert "the clock of m1 is" in expect(first, "degraded", "clocks")


# Data and space.


def test_a_scrub_shows_its_progress(site):
    member = site.member().start(NO_SYNC)
    for batch in range(60):
        member.call("kv/txn", success=[{"request_put": {"key": b64(f"{batch}/{number}")}} for number in range(128)])
    member.stop()
    member.start("--scrub-interval=1ms")
    quarters = set()

    def has_seen_each_quarter():
        ratios = re.findall(rb"^folkmoot_scrub_progress_ratio (.*)", member.request("/metrics"), re.M)
        quarters.update(int(4 * float(ratio)) for ratio in ratios)
        return quarters == {0, 1, 2, 3}

    until(has_seen_each_quarter)
    until(lambda: "(current pass: " in member.run("inspect"))
    until(lambda: "scrub in progress" in member.latest_log())


def test_an_alarm_fails_the_cluster(site):
    # By default, the member clears both alarms once it finds no cause.
    member = site.member().start("--compact-near-quota=false", "--auto-repair=false")
    for alarm in "NOSPACE", "CORRUPT":
        member.call("maintenance/alarm", action="ACTIVATE", memberID=id_of(member), alarm=alarm)
        done = run_inspect(member, "--command-timeout=30s")
        advice = json.loads(done.stdout)["attention"][0]
        assert done.returncode == 1 and advice["check"] == "alarm"

        site.run(*advice["command"].split()[1:])
        assert alarm in member.run("alarm", "disarm")


@pytest.mark.parametrize("engine", ["rocksdb", nightly("btree"), nightly("memory")])
def test_files_that_vanish_below_a_running_member_are_reported(site, engine):
    member = site.member().start(f"--storage-engine={engine}")
    expect(member, "sound")
    (member.data_dir / "member/meta").unlink()
    expect(member, "degraded", "data-missing")
    assert firing(member) == {"DataMissing"}


def test_each_file_that_the_next_start_needs_is_reported_until_it_returns(site):
    member = site.member()
    with_files = {
        "auth-file": "etc/users",
        "auth-token": "jwt,sign-method=HS256,priv-key=etc/secret",
        "backup-key-file": "etc/secret",
        "audit-log": "etc/audit",
        "log-outputs": ["stderr", "etc/log"],
    }
    urls = {f"{kind}-client-urls": member.url for kind in ("listen", "advertise")}
    urls |= {f"{kind}-peer-urls": member.peer for kind in ("listen", "initial-advertise")}
    settings = with_files | urls | {"backup-to": f"file://{site.folder}/backups", "bcrypt-cost": 4}
    secret = "k" * 44
    folder = site.folder / "etc"
    folder.mkdir()
    (folder / "secret").write_text(secret)
    (folder / "users").write_text(json.dumps({"root": {"password-file": "etc/secret"}}))
    (folder / "config").write_text(json.dumps(settings))
    member.start("--config-file=etc/config")

    login = f"--user=root:{secret}"
    moved = folder.rename(site.folder / "moved")
    for setting in [*with_files, "config-file"]:
        until(lambda: f"its --{setting}:" in expect(member, "degraded", "next-start", login))
    assert firing(member) == {"SettingUnusable"}

    moved.rename(folder)
    expect(member, "sound", "", login)


def test_limits_are_reported_before_they_are_reached(site):
    member = site.member().start("--max-leases=10", "--max-watches=1", "--max-connections=100")
    expect(member, "sound")
    for _ in range(9):
        member.call("lease/grant", TTL=600)
    assert "--max-leases" in expect(member, "degraded", "limit")
    assert firing(member) == {"LimitNearlyUsed"}

    site.spawn(site.folkmoot, "watch", "key", "--endpoints", member.endpoint, log=site.folder / "watch.log")
    until(lambda: "--max-watches" in expect(member, "degraded", "limit"))
    for _ in range(90):
        connection = site.enter_context(socket.create_connection(member.endpoint.split(":")))
        connection.sendall(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")
    until(lambda: "--max-connections" in expect(member, "degraded", "limit"))


@pytest.mark.nightly
def test_a_quota_is_reported_before_it_is_reached(site):
    member = site.member().start(NO_SYNC, "--storage-engine=memory", "--quota-backend-bytes=20000000")
    for number in range(34):
        member.put(f"key{number}", "x" * 500_000)
    expect(member, "degraded", "quota")
    assert firing(member) == {"QuotaNearlyUsed"}


@pytest.mark.nightly
def test_keys_that_fill_the_memory_fail_the_cluster(site):
    member = site.member().start(NO_SYNC, f"--max-memory-bytes={256 << 20}")
    with pytest.raises(ErrorResponse, match="memory"):
        for batch in range(10_000):
            keys = [f"{batch}/{number}".ljust(200, "x") for number in range(128)]
            member.call("kv/txn", success=[{"request_put": {"key": b64(key)}} for key in keys])
    expect(member, "failed", "memory-full limit", "--no-hash", "--max-keys=1")


@pytest.mark.nightly
def test_a_disk_is_reported_before_it_is_full(site):
    disk = site.folder / "disk"
    disk.mkdir()
    inner = 'mount -t tmpfs -o size=512m none disk && exec "$0" "$@"'
    member = site.member(["unshare", "-rm", "sh", "-c", inner, site.folkmoot], data_dir=disk / "data").start()
    expect(member, "sound")

    # The reserve is an eighth of the disk, 64 MiB.
    inside = f"/proc/{member.process.pid}/root{disk}"
    site.run("-l", shutil.disk_usage(inside).free - (110 << 20), f"{inside}/filler", program="fallocate")
    expect(member, "degraded", "disk")
    assert firing(member) == {"DiskNearlyFull"}

    site.run("-l", 60 << 20, f"{inside}/more", program="fallocate")
    expect(member, "failed", "no-space disk-full")
    assert firing(member) == {"DiskNearlyFull", "SpaceAlarm"}


# Certificates.


def issue(site, name, days=100, by=None, key=None):
    """Writes NAME.crt and NAME.key. With `key`, it renews the certificate of that name instead of making a key."""
    new_key = f"-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout {name}.key"
    words = f"req -x509 -days {days} -subj /CN={key or name} -addext subjectAltName=IP:{HOST} -out {name}.crt "
    words += f"-key {key}.key" if key else new_key
    if by:
        words += f" -CA {by}.crt -CAkey {by}.key"
    site.run(*words.split(), program="openssl")


def append(site, name, other):
    with open(site.folder / f"{name}.crt", "a") as file:
        file.write((site.folder / f"{other}.crt").read_text())


def member_with_tls(site, short_lived=None):
    """Starts a member with a file for each purpose. The certificate `short_lived` expires tomorrow."""
    issuers = {"ca": None, "users": None, "peers": None, "middle": "ca", "server": "middle"}
    for name, issuer in (issuers | {"accepting": "peers", "dialling": "peers"}).items():
        issue(site, name, days=1 if name == short_lived else 100, by=issuer)
    append(site, "server", "middle")

    member = site.member(peer=f"https://{site.address()}")
    flags = f"""--listen-client-urls={member.url},https://{site.address()}
        --cert-file=server.crt --key-file=server.key --trusted-ca-file=users.crt
        --peer-cert-file=accepting.crt --peer-key-file=accepting.key --peer-trusted-ca-file=peers.crt
        --peer-client-cert-file=dialling.crt --peer-client-key-file=dialling.key"""
    return member.start(*flags.split())


@pytest.mark.parametrize(
    "name, problem",
    [
        nightly("server", "client certificate"),
        ("middle", 'client authority "CN=middle"'),
        nightly("users", 'client authority "CN=users"'),
        nightly("accepting", "peer certificate"),
        ("dialling", "peer certificate"),
        ("peers", 'peer authority "CN=peers"'),
    ],
)
def test_each_certificate_that_expires_tomorrow_is_reported(site, name, problem):
    member = member_with_tls(site, short_lived=name)
    assert problem in expect(member, "degraded", "expiry")
    assert firing(member) == {"CertificateExpires"}
    expect(member, "sound", "", "--expiry-warning=12h")


def test_an_authority_that_only_clients_have_is_reported_until_it_is_renewed(site):
    issue(site, "ca", days=1)
    issue(site, "server", by="ca")
    member = site.member()
    urls = [f"--{kind}-client-urls=https://{member.endpoint}" for kind in ("listen", "advertise")]
    member.launch(*urls, "--cert-file=server.crt", "--key-file=server.key")
    assert "in --cacert" in expect(member, "degraded", "expiry", "--cacert=ca.crt")

    issue(site, "renewed", key="ca")
    append(site, "ca", "renewed")
    expect(member, "sound", "", "--cacert=ca.crt")


def test_tls_files_that_would_fail_after_a_restart_are_reported(site):
    member = member_with_tls(site)
    (site.folder / "server.key").rename(site.folder / "moved.key")
    assert "cannot be loaded" in expect(member, "degraded", "tls-files")
    assert firing(member) == {"CertificateUnusable"}

    (site.folder / "moved.key").rename(site.folder / "server.key")
    expect(member, "sound")
    issue(site, "dialling", by="users")
    until(lambda: "fails against its own CA file" in expect(member, "degraded", "tls-files"))


# Backups. test_backups.py has a destination that fails.


def test_each_member_must_be_able_to_continue_the_backups(site):
    # This one URL names another directory for a member that runs in another folder, as a missing mount does.
    destination = "--backup-to=file:///proc/self/cwd/backups"
    first, _, third = members = start_all(site.cluster(), destination)
    expect(first, "sound")

    def restart_third(*flags):
        lead(first, members)
        third.stop()
        third.start(*flags)

    restart_third()
    assert "m3 lacks --backup-to" in expect(first, "degraded", "backup-settings")
    lead(third, members)
    assert "no backups are saved" in expect(first, "degraded", "backup-settings")
    assert "BackupSettingsDiffer" in firing(*members)

    (site.folder / "key").write_text("k" * 44)
    for flag in "--backup-key-file=key", f"{destination}2":
        restart_third(destination, flag)
        assert "members differ" in expect(first, "degraded", "backup-settings")

    (site.folder / "elsewhere").mkdir()
    third.program = ["env", "--chdir=elsewhere", site.folkmoot]
    restart_third(destination)
    assert "m3 cannot find" in expect(first, "degraded", "backup-standby")
    assert firing(*members) == {"BackupNotFound"}


def test_a_destination_that_hangs_is_reported_before_an_attempt_fails(site):
    member = site.member().start()
    member.put("key", "value")
    member.stop()

    silent = site.enter_context(socket.create_server((HOST, 0)))
    site.env["AWS_ENDPOINT_URL"] = f"http://{HOST}:{silent.getsockname()[1]}"
    member.start("--backup-to=s3://bucket", env={"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"})
    expect(member, "degraded", "backup-old")
