"""A restore accepts the usual containers, names other data, reports its origin, and never repeats a revision."""

import base64
import bz2
import contextlib
import gzip
import io
import json
import lzma
import random
import re
import shutil
import signal
import sqlite3
import struct
import tarfile
import time
import urllib.request
import zipfile
import zlib

import pytest
from harness import FOLKMOOT, start_all, until
from inspection import expect
from test_backups import RARELY, files, histories, key_file, restored, saved
from test_migration import PLAIN, QUICK, database, programs, row, save, signed

BUMP = 10**9
SNAPSHOT = signed(PLAIN)


@pytest.fixture
def url(site):
    return f"file://{site.folder}/backups"


def document(site, *words):
    return json.JSONDecoder().raw_decode(site.run(*words, "-w", "json"))[0]


def written(site, content):
    path = site.folder / "input"
    path.write_bytes(content)
    return path


def in_zip(entries, method=zipfile.ZIP_DEFLATED):
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w", method) as archive:
        for name, content in entries.items():
            archive.writestr(zipfile.ZipInfo(name), content, method)
    return out.getvalue()


def in_tar(entries):
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as archive:
        for name, content in entries.items():
            info = tarfile.TarInfo(name)
            info.size = len(content)
            archive.addfile(info, io.BytesIO(content))
    return out.getvalue()


def in_v7_tar(content):
    packed = bytearray(in_tar({"snapshot": content}))
    magic = slice(257, 265)
    checksum = slice(148, 154)
    packed[checksum] = b"%06o" % (int(packed[checksum], 8) - sum(packed[magic]))
    packed[magic] = bytes(8)
    return bytes(packed)


def in_zstd(content, frame_bytes=10_000):
    """Returns stored frames, each after a skippable one as pzstd writes it. Python has zstd only from 3.14 on."""
    out = b""
    for at in range(0, len(content), frame_bytes):
        block = content[at : at + frame_bytes]
        out += struct.pack("<III", 0x184D2A50, 4, 0) + struct.pack("<IBI", 0xFD2FB528, 0xA0, len(block))
        out += (len(block) << 3 | 1).to_bytes(3, "little") + block
    return out


CONTAINERS = {
    "gzip": lambda content: gzip.compress(content[:99], mtime=0) + gzip.compress(content[99:], mtime=0),
    "padded gzip": lambda content: gzip.compress(content, mtime=0) + bytes(64),
    "v7 tar": in_v7_tar,
    "zlib": zlib.compress,
    "zstd": in_zstd,
    "xz": lambda content: lzma.compress(content, preset=0),
    "zip": lambda content: in_zip({"backup/": b"", "../../snapshot": content}),
    "stored zip": lambda content: in_zip({"notes": b"text", "snapshot": content}, zipfile.ZIP_STORED),
    "tar": lambda content: in_tar({"snapshot": content, "long/" * 40 + "notes": b"text"}),
}


def test_a_snapshot_is_found_in_any_nesting_of_containers(site):
    chance = random.Random(60)
    site.member().start().run("snapshot", "save", "own")
    for snapshot in SNAPSHOT, (site.folder / "own").read_bytes():
        nestings = [chance.choices(list(CONTAINERS), k=chance.randint(2, 4)) for _ in range(10)]
        for layers in [[name] for name in CONTAINERS] + nestings:
            content = snapshot
            for layer in layers:
                content = CONTAINERS[layer](content)
            status = document(site, "snapshot", "status", written(site, content))
            assert status["sha256"] == snapshot[-32:].hex(), layers


def test_a_container_that_is_cut_short_is_refused(site):
    for pack in CONTAINERS.values():
        content = pack(SNAPSHOT)
        output = site.run("snapshot", "status", written(site, content[: len(content) // 2]), fails=True)
        assert "incomplete" in output or "cut short" in output


def test_a_snapshot_is_read_from_a_pipe(site):
    written(site, in_zip({"snapshot": SNAPSHOT}))
    assert "valid" in site.run("-c", 'cat input | "$0" snapshot status /dev/stdin', FOLKMOOT, program="sh")


def test_other_data_is_named_and_not_called_damaged(site):
    with contextlib.closing(sqlite3.connect(site.folder / "state")) as kine:
        kine.execute("create table kine (id)")
    nested = SNAPSHOT
    for _ in range(5):
        nested = gzip.compress(nested)
    cases = {
        "consul kv export": gzip.compress(in_tar({"meta.json": b"{}", "state.bin": b"\x81", "SHA256SUMS": b""})),
        "raft.db": PLAIN.replace(b"key", b"kez").replace(b"lease", b"logs_").replace(b"Users", b"Votes"),
        "ZooKeeper": b"ZKSN\0\0\0\2",
        "--cluster-init": (site.folder / "state").read_bytes(),
        "age --decrypt": in_zip({"snapshot": b"age-encryption.org/v1\n"}),
        "gpg --decrypt": b"\x8c\x0d\x04\x09\x03\x02",
        "openssl enc": b"Salted__\1\2",
        "bzip2 -d": bz2.compress(SNAPSHOT),
        "zstd -d --long": b"\x28\xb5\x2f\xfd\0\x90\1\0\0",
        "base64": base64.b64encode(SNAPSHOT),
        "error page": b"<Error><Code>AccessDenied</Code></Error>",
        "empty file": b"",
        "names=monday,tuesday": in_zip({"monday": SNAPSHOT, "tuesday": SNAPSHOT}),
        "directory of etcd": in_tar({"member/snap/db": PLAIN, f"member/wal/{0:016}-{0:016}.wal": b""}),
        "nested containers": nested,
        "no known container": gzip.compress(bytes(1 << 20)),
    }
    for advice, content in cases.items():
        for command in ["import"], ["snapshot", "restore"], ["snapshot", "status"]:
            output = site.run(*command, written(site, content), fails=True)
            assert advice in output and "take another" not in output and "damaged" not in output
    assert not (site.folder / "default.folkmoot").exists()


def test_an_import_reports_its_origin_and_all_that_it_leaves_behind(site):
    etcd = site.member(programs("old")[0]).start(*QUICK, "--enable-v2")
    packed = in_tar({"manifests.tar.gz": gzip.compress(b"x"), "snapshot.db": save(etcd, "old").read_bytes()})
    output = site.run("import", written(site, packed), *site.member().identity())
    assert f"({etcd.name}@" in output and "names=manifests.tar.gz" in output and "Left behind: members" in output

    def has_v2_warning():
        etcd.stop()
        return "have written keys" in site.run("import", etcd.data_dir, *site.member().identity(), "--ignore-log-tail")

    assert not has_v2_warning()
    etcd.start(*QUICK, "--enable-v2")
    urllib.request.urlopen(
        urllib.request.Request(f"{etcd.url}/v2/keys/a", b"value=1", method="PUT"), timeout=30
    ).close()
    assert has_v2_warning()

    encrypted = signed(database(key=[row(2, b"\x2a\x08k8s:enc:")]))
    assert "--encryption-provider-config" in site.run("import", written(site, encrypted), *site.member().identity())


def test_a_restore_and_the_list_name_the_cluster_and_the_time(site, url):
    key = key_file(site, "a")
    member = site.member().start("--backup-to", url, RARELY, key)
    cluster_id = int(member.call("maintenance/status")["header"]["cluster_id"])
    before_ms = time.time() * 1000 - 1
    revision = member.put("k", "v")
    member.run("snapshot", "save", "file")
    member.run("backup", "now")
    member.stop()

    assert f"cluster {cluster_id:x} ({member.name}@" in site.run("backup", "list", url)
    for source in ["file"], [url, key], ["backups", key], [files(site, "full")[-1], key]:
        origin = document(site, "snapshot", "restore", *source, *site.member().identity())["source"]
        assert (origin["cluster_id"], origin["revision"]) == (cluster_id, revision)
        assert origin["members"] == histories(site, url)[0]["members"]
        assert before_ms <= origin["last_write_ms"] <= (origin["as_of_ms"] or time.time() * 1000)
    assert "--backup-key-file" in site.run("snapshot", "status", files(site, "full")[-1], fails=True)
    for command in ["import"], ["snapshot", "restore"]:
        assert "snapshot save FILE --data-dir" in site.run(*command, member.data_dir, fails=True)


def test_a_change_file_is_restored_only_with_the_backups_before_it(site, url):
    member = site.member().start("--backup-to", url, RARELY)
    member.put("early", "v")
    member.run("backup", "now")
    member.put("late", "v")
    member.stop()
    last = files(site, "changes")[-1]
    assert len(restored(site, last).keys()) == 2
    assert "a change file" in site.run("snapshot", "restore", written(site, last.read_bytes()), fails=True)


def test_revisions_grow_through_repeated_restores_of_one_history(site, url):
    member = site.member().start("--backup-to", url)
    member.put("k", "v")
    member.stop()
    [first] = histories(site, url)
    for count, source in enumerate([url, first["url"], files(site, "full")[0]], 1):
        shutil.rmtree(member.data_dir)
        site.run("snapshot", "restore", source, *member.identity())
        assert member.start("--backup-to", url).put("k", "v") // BUMP == count
        member.stop()

    late = document(site, "snapshot", "restore", first["url"], *site.member().identity(), "--bump-revision", BUMP)
    assert late["revision"] // BUMP == 1 and f"--bump-revision {4 * BUMP}" in late["warnings"][-1]


def test_revisions_grow_through_recoveries_that_die_before_their_first_backup(site, url):
    member = site.member(flags=["--backup-to", url, "--restore-if-empty"]).start()
    member.run("backup", "now")
    member.stop()
    shutil.copytree(member.data_dir, site.folder / "old")
    first = files(site, "full")[0].parent

    # Each kind of recovery follows each kind.
    for count, flags in enumerate([[], [], ["--force-new-cluster"], ["--force-new-cluster"], []], 1):
        shutil.rmtree(member.data_dir)
        if flags:
            shutil.copytree(site.folder / "old", member.data_dir)
        assert member.start(*flags).put("k", "v") // BUMP == count
        member.kill()
        for path in first.parent.iterdir():
            if path.is_dir() and path != first:
                shutil.rmtree(path)


def test_a_forced_member_warns_and_serves_without_its_destination(site):
    member = site.member().start()
    member.stop()
    assert member.start("--force-new-cluster", "--backup-to=file:///dev/null/backups").put("k", "v") // BUMP == 1
    assert "cannot read the revisions" in member.latest_log() and "cannot record the revision" in member.latest_log()


def refusal(member):
    assert not member.launch().comes_up()
    return member.latest_log().splitlines()[-1]


@pytest.mark.parametrize("name", ["folkmoot", "etcdutl"])
def test_a_restored_file_neither_hides_later_backups_nor_repeats_a_token(site, url, name):
    flags = ["--backup-to", url]
    member = site.member(flags=flags).start()
    member.run("snapshot", "save", "one.db")

    def restore(*words):
        shutil.rmtree(member.data_dir)
        site.run("snapshot", "restore", "one.db", *member.identity(), *words, program=site.link(name))

    for _ in range(2):
        token = member.put("later", "write")
        member.run("backup", "now")
        member.stop()
        member.flags = flags
        restore()
        advice = refusal(member)
        assert "folkmoot backup restore" in advice

        member.flags = [*flags, re.search(r"--abandon-history=[\w.-]+", advice)[0]]
        if bump := re.search(r"--bump-revision \d+ --mark-compacted", advice):
            assert "fencing tokens would go back" in refusal(member)
            restore(*bump[0].split())
        assert not member.start().keys()
        assert member.put("k", "v") > token


def test_a_member_of_a_restored_cluster_may_start_after_its_first_backup(site, url):
    site.member().start().run("snapshot", "save", "one.db")
    *early, late = members = site.cluster(flags=["--backup-to", url])
    for member in members:
        site.run("snapshot", "restore", "one.db", *member.identity())
    start_all(early)[0].put("k", "v")
    early[0].run("backup", "now")

    assert late.start().keys() == early[0].keys()


def test_the_refusal_of_a_restored_member_names_the_cluster_of_its_restore(site, url):
    member = site.member().start("--backup-to", url)
    member.run("snapshot", "save", "one.db")
    member.put("later", "write")
    member.run("backup", "now")
    member.stop()

    first, *others = site.cluster()
    site.run("snapshot", "restore", "one.db", *first.identity(), "--initial-cluster-token=second")
    alone = site.member(name=first.name, data_dir=first.data_dir, flags=["--backup-to", url])
    advice = refusal(alone)
    assert "--initial-cluster-token second" in advice and all(other.peer in advice for other in others)


def test_a_restored_file_that_first_served_without_its_backups_reports_them(site, url):
    member = site.member().start("--backup-to", url)
    member.run("snapshot", "save", "one.db")
    member.put("later", "write")
    member.run("backup", "now")
    member.stop()
    shutil.rmtree(member.data_dir)
    site.run("snapshot", "restore", "one.db", *member.identity())

    member.start().stop()
    expect(member.start("--backup-to", url), "degraded", "backup-fails")


def test_access_that_was_revoked_after_the_restored_revision_stays_revoked(site, url):
    member = site.member().start("--backup-to", url, RARELY, env={"ETCD_ROOT_PASSWORD": "r"})
    site.env["ETCDCTL_USER"] = "root:r"
    for line in "role add all", "role add narrow", "role grant-permission all read k", "role grant-permission narrow read k":
        member.run(*line.split())
    roles = {"deleted": "all", "rotated": "all", "demoted": "all", "narrowed": "narrow", "kept": "all"}
    for user, role in roles.items():
        member.run("user", "add", f"{user}:old")
        member.run("user", "grant-role", user, role)
    revoked = [f"{user}:old" for user in roles if user != "kept"]
    revoked.append("token:" + member.run("token", "create", "ci", "--role=all").split()[0])
    revision = json.loads(member.run("put", "k", "v", "-w=json"))["header"]["revision"]
    member.run("backup", "now")

    member.run("put", "later", "v")
    for line in "user delete deleted", "user revoke-role demoted all", "role revoke-permission narrow k", "token revoke ci":
        member.run(*line.split())
    login = member.call("auth/authenticate", name="root", password="r")["token"]
    member.call("auth/user/changepw", login, name="rotated", password="new")
    member.run("backup", "now")
    member.stop()

    copy = site.member()
    warnings = document(site, "backup", "restore", url, "--rev", revision, *copy.identity())["warnings"]
    assert len(warnings) == len(revoked), warnings
    copy.start()
    for user in revoked:
        copy.run("get", "k", "--user", user, fails=True)
    for user in "kept:old", "rotated:new":
        assert "v" in copy.run("get", "k", "--user", user)

    undone = restored(site, url, "--rev", revision, "--undo-revocations")
    assert all("v" in undone.run("get", "k", "--user", user) for user in revoked)


def test_a_restore_warns_of_revocations_that_it_cannot_know(site, url):
    member = site.member().start("--backup-to", url, "--backup-changes-interval=50ms")
    saved(site, url, 1)
    for _ in range(3):
        saved(site, url, member.put("k", "v"))
    member.stop()
    (history,) = (site.folder / "backups").glob("2*")
    files(site, "changes")[1].unlink()

    def warnings():
        return document(site, "backup", "restore", history, "--rev=2", *site.member().identity())["warnings"]

    assert ["a change file is missing" in warning for warning in warnings()] == [True]
    copy = site.member()
    site.run("backup", "restore", history, "--rev=2", *copy.identity())
    copy.start("--backup-to", url).run("backup", "now")
    assert any("later histories" in warning for warning in warnings())


@pytest.mark.parametrize("kind", ["etcd's format", "another cluster"])
def test_a_file_whose_position_does_not_compare_needs_consent(site, url, kind):
    member = site.member(flags=["--backup-to", url]).start()
    member.run("user", "add", "eve:secret")
    if kind == "another cluster":
        other = site.member().start()
        for _ in range(20):
            other.put("k", "v")
        other.run("snapshot", "save", "one.db")
    else:
        site.run("--endpoints", member.endpoint, "snapshot", "save", "one.db", program=site.link("etcdctl"))
    member.run("user", "delete", "eve")
    member.run("backup", "now")
    member.stop()

    shutil.rmtree(member.data_dir)
    site.run("snapshot", "restore", "one.db", *member.identity())
    member.start(re.search(r"--abandon-history=[\w.-]+", refusal(member))[0])


def test_a_member_without_a_quorum_leaves_a_newer_snapshot_alone(site):
    first, *others = start_all(site.cluster(flags=QUICK))
    first.run("snapshot", "save", "one.db")
    before = (site.folder / "one.db").read_bytes()
    for member in others:
        member.kill()

    assert "--data-dir" in first.run("snapshot", "save", "one.db", fails=True)
    assert (site.folder / "one.db").read_bytes() == before


def test_a_survivor_is_not_forced_while_another_has_more(site):
    behind, ahead, *lost = start_all(site.cluster(5, flags=QUICK))
    behind.kill()
    until(lambda: ahead.put("acknowledged", "write"))
    for member in lost:
        member.kill()

    assert not behind.launch("--force-new-cluster").comes_up()
    assert f"force {ahead.name} instead" in behind.latest_log()
    ahead.kill()
    assert ahead.start("--force-new-cluster").keys()


@pytest.mark.parametrize("interval", ["1h", "0"])
@pytest.mark.parametrize("order", ["at once", "leader first", "leader last"])
def test_a_cluster_that_stops_saves_its_last_write(site, url, order, interval):
    members = [member.launch("--backup-to", url, f"--backup-changes-interval={interval}") for member in site.cluster()]

    def leads(member):
        status = member.ready().call("maintenance/status")
        return status.get("leader") == status["header"]["member_id"]

    members.sort(key=leads, reverse=order == "leader first")
    members[0].run("backup", "now")
    members[1].put("last", "write")
    keys = members[1].keys()
    for member in members:
        member.process.send_signal(signal.SIGTERM)
        if order != "at once":
            member.wait()
    for member in members:
        member.wait()

    assert restored(site, url).keys() == keys
    site.run("backup", "verify", url)
