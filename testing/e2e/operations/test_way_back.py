"""Running clients with a password outlast the move from etcd to Folkmoot, and the way back."""

import os
import re
import subprocess

import pytest
from harness import FOLKMOOT, ROOT, until
from test_migration import QUICK, VERSIONS, both, enable_auth, programs

LOGIN = "--user=root:root-pw"
TOKENS = {"simple": "--auth-token=simple", "jwt": "--auth-token=jwt,sign-method=HS256,priv-key=token.key"}


@pytest.fixture(scope="module")
def resident(tmp_path_factory):
    program = tmp_path_factory.mktemp("go") / "resident"
    command = ["go", "build", "-C", ROOT / "testing/compat", "-trimpath", "-o", program, "./resident"]
    subprocess.check_call(command, env=os.environ | {"CGO_ENABLED": "0"})
    return program


def successor(member, program, folder):
    """Returns a member with the same name and addresses, and another directory."""
    site = member.site
    place = {"name": member.name, "endpoint": member.endpoint, "peer": member.peer}
    return site.member(program, flags=QUICK, data_dir=site.folder / folder, **place)


def cluster_id(member):
    return member.call("maintenance/status")["header"]["cluster_id"]


@pytest.mark.parametrize(
    ("version", "ours", "theirs"),
    [
        pytest.param(version, ours, theirs, marks=[pytest.mark.nightly] if ours != theirs else [])
        for version in VERSIONS
        for ours in TOKENS
        for theirs in TOKENS
    ],
)
def test_logins_locks_and_watches_move_in_and_back(site, resident, version, ours, theirs):
    server, _, restorer = programs(version)
    (site.folder / "token.key").write_text("k" * 32)
    etcd = site.member(server, flags=QUICK).start(TOKENS[theirs])
    enable_auth(etcd)

    go_log = site.folder / "go.log"
    watch_log = site.folder / "watch.log"
    lock_log = site.folder / "lock.log"
    sdk = [FOLKMOOT, "--endpoints", etcd.endpoint, LOGIN]
    logs = [watch_log]
    # etcd 3.4 rejects a login that carries an invalid token, even its own, and this Go client sends one (issue 12385).
    if ours == theirs == "jwt" or b'"3.4.' not in etcd.request("/version"):
        site.spawn(resident, etcd.endpoint, "root", "root-pw", log=go_log)
        logs.append(go_log)
    site.spawn(*sdk, "watch", "ping", "--rev=1", log=watch_log)
    holder = site.spawn(*sdk, "lock", "--ttl=600", "sdk", log=lock_log)
    until(lambda: "sdk/" in lock_log.read_text())
    sent = []

    def check_clients(store, value):
        store.run("put", "ping", value, LOGIN)
        sent.append(value)
        for log in logs:
            until(lambda: re.findall("^ping\n(.*)", log.read_text(), re.M) == sent)
        assert store.run("get", "sdk/", "--prefix", LOGIN) and holder.poll() is None

    check_clients(etcd, "before")

    member = successor(etcd, FOLKMOOT, "in")
    site.run("import", "--from", etcd.endpoint, "--follow", "--fence", *member.identity(), LOGIN)
    etcd.kill()
    check_clients(member.start(TOKENS[ours]), "in")
    # Folkmoot's tokens outlast this change. To etcd, a JWT then has an old revision. etcd 3.4.13 reports that to a
    # watch as a missing permission, so no client would log in again.
    if (version, ours, theirs) != ("old", "jwt", "jwt"):
        member.run("role", "add", "later", LOGIN)

    back = successor(member, server, "back")
    site.run("import", "--from", member.endpoint, "--fence", LOGIN)
    member.run("snapshot", "save", "back.db", "--format=etcd", LOGIN)
    site.run("snapshot", "restore", "back.db", *back.identity(), program=restorer)
    member.kill()
    check_clients(back.start(TOKENS[theirs]), "back")

    holder.terminate()
    until(lambda: not back.run("get", "sdk/", "--prefix", LOGIN))


@both
def test_etcd_gets_the_cluster_id_of_initial_members_that_are_gone(site, version):
    server, _, restorer = programs(version)
    initial_members = [member.launch() for member in site.cluster()]
    first = initial_members[0].ready()
    wanted = cluster_id(first)
    revision = first.put("key", "value")
    first.run("snapshot", "save", "back.db", "--format=etcd")
    for member in initial_members:
        member.kill()

    etcd = site.member(server, flags=QUICK)
    site.run("snapshot", "restore", "back.db", *first.identity(), "--data-dir", etcd.data_dir, program=restorer)
    etcd.start("--force-new-cluster")
    [only] = etcd.call("cluster/member/list")["members"]
    etcd.call("cluster/member/update", ID=only["ID"], peerURLs=[etcd.peer])
    etcd.stop()

    assert cluster_id(etcd.start()) == wanted
    assert etcd.put("key", "next") == revision + 1
