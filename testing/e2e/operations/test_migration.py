"""Moves data from real members of etcd 3.4 and 3.7 to Folkmoot and back, by the steps of docs/guides/from-etcd.md."""

import contextlib
import functools
import gzip
import hashlib
import http.client
import json
import os
import random
import shutil
import struct
import subprocess
import threading
import time

import pytest
from harness import FOLKMOOT, ROOT, b64, until

# A lone member loses no election, and starts sooner this way.
QUICK = ["--heartbeat-interval=10", "--election-timeout=100", "--bcrypt-cost=4"]
START = int(os.environ.get("PROPTEST_RNG_SEED", 1))
VERSIONS = ["old", "newest"]
# At every start, etcd 3.4.13 loses the leases with a negative id or with the largest one.
LEASE_IDS = {"old": [7, 1, 2**63 - 2], "newest": [-7, 1, 2**63 - 1]}
both = pytest.mark.parametrize("version", VERSIONS)


@functools.cache
def programs(version):
    """Returns etcd, etcdctl, and the program that restores."""
    setup = lambda *words: subprocess.check_output([ROOT / "scripts/setup", *words], text=True).strip()
    if version == "old":
        return setup("which-etcd", "old"), "etcdctl", "etcdctl"
    tools = setup("which-etcd-tools")
    return setup("which-etcd"), f"{tools}/etcdctl", f"{tools}/etcdutl"


def start_etcd(site, version="newest"):
    return site.member(programs(version)[0]).start(*QUICK)


def save(member, version="newest", *flags):
    member.run("snapshot", "save", f"{member.name}.db", *flags, program=programs(version)[1])
    return member.site.folder / f"{member.name}.db"


def restore_etcd(site, file, version, *flags):
    etcd = site.member(programs(version)[0])
    site.run("snapshot", "status", file, program=programs(version)[2])
    site.run("snapshot", "restore", file, *etcd.identity(), *flags, program=programs(version)[2])
    return etcd.start(*QUICK)


def imported(site, source, *flags):
    member = site.member()
    site.run("import", source, *member.identity(), *flags)
    return member.start(*QUICK)


def churn(member, chance, steps, lease_ids=LEASE_IDS["newest"]):
    """Makes random changes, and ends with a live key: without one, etcd's hash depends on its own compaction."""
    key = lambda: b64(
        bytes(chance.choices(b"a\0\xff", k=chance.randint(1, 3))) * (13_000 if chance.random() < 0.02 else 1)
    )
    size = lambda: chance.choices([0, 10, 3000, 1_400_000], [10, 60, 30, 0.5])[0]
    lease = lambda: chance.choice(lease_ids)
    put = lambda: {"key": key(), "value": b64(chance.randbytes(size())), "lease": chance.choice([0, 0, lease()])}
    delete = lambda: {"key": key(), "range_end": chance.choice(["", "", key()])}
    operation = lambda: {"request_put": put()} if chance.random() < 0.7 else {"request_delete_range": delete()}
    revision = 1
    calls = {
        "kv/put": put,
        "kv/txn": lambda: {"success": [operation() for _ in range(4)]},
        "kv/deleterange": delete,
        "lease/grant": lambda: {"ID": lease(), "TTL": chance.randint(3000, 4000)},
        "lease/revoke": lambda: {"ID": lease()},
        "kv/compaction": lambda: {"revision": max(2, revision - chance.choice([0, 0, 5]))},
    }
    for path in chance.choices(list(calls), [10, 4, 3, 3, 1, 0.5], k=steps):
        # The store rejects missing leases and duplicate keys.
        with contextlib.suppress(OSError):
            revision = int(member.call(path, **calls[path]())["header"]["revision"])
    return member.put("last", "x")


def enable_auth(member):
    for name in ["root", "kim"]:
        member.call("auth/user/add", name=name, password=f"{name}-pw")
        member.call("auth/role/add", name=name)
        member.call("auth/user/grant", user=name, role=name)
    member.call("auth/user/add", name="robot", options={"no_password": True})
    member.call("auth/role/grant", name="kim", perm={"permType": "WRITE", "key": b64("a"), "range_end": b64("b")})
    member.call("auth/enable")


def state(member, has_auth=False):
    token = member.call("auth/authenticate", name="root", password="root-pw")["token"] if has_auth else None
    call = lambda path, **fields: member.call(path, token, **fields)
    flags = ["--user=root:root-pw"] if has_auth else []
    hashed = json.loads(member.run("endpoint", "hashkv", "-w=json", *flags))[0]["HashKV"]
    revision, compacted = hashed["header"]["revision"], hashed["compact_revision"]
    past = {
        at: member.keys(token=token, revision=at) for at in (max(compacted, 1), (revision + compacted) // 2, revision)
    }
    leases = [lease["ID"] for lease in call("lease/leases").get("leases", [])]
    leases = [call("lease/timetolive", ID=lease, keys=True) for lease in leases]
    return {
        "hash": (hashed["hash"], revision, compacted),
        "keys": hashlib.sha256(json.dumps(past, sort_keys=True).encode()).hexdigest(),
        "leases": {lease["ID"]: (lease["grantedTTL"], sorted(lease.get("keys", []))) for lease in leases},
        "users": {
            name: call("auth/user/get", name=name).get("roles") for name in call("auth/user/list").get("users", [])
        },
        "rights": has_auth and call("auth/role/get", role="kim")["perm"],
    }


@pytest.mark.parametrize("seed", [pytest.param(START + n, marks=[pytest.mark.nightly] * (n >= 4)) for n in range(300)])
def test_a_random_history_moves_in_and_out(site, seed):
    chance, source, target, has_auth = random.Random(seed), VERSIONS[seed % 2], VERSIONS[seed // 2 % 2], seed % 3 < 2
    login = ["--user=root:root-pw"] if has_auth else []
    etcd = start_etcd(site, source)
    churn(etcd, chance, chance.randint(5, 120), LEASE_IDS[target])
    if has_auth:
        enable_auth(etcd)
    wanted = state(etcd, has_auth)
    member = imported(site, save(etcd, source, *login))
    assert state(member, has_auth) == wanted
    back = restore_etcd(site, save(member, target, *login), target)
    assert state(back, has_auth) == wanted
    # Both copies must also behave alike afterwards.
    for store in (member, back):
        store.run("auth", "disable", *login)
        revision = churn(store, random.Random(-seed), 20, LEASE_IDS[target])
        store.call("kv/compaction", revision=revision, physical=True)
        store.put("last", "y")
    back.call("maintenance/defragment")
    back.stop()
    assert state(back.start(*QUICK)) == state(member)
    for store in (etcd, member, back):
        store.kill()
        shutil.rmtree(store.data_dir)


@both
def test_an_empty_store_and_a_bumped_one_keep_their_revisions(site, version):
    file = save(start_etcd(site, version), version)
    assert restore_etcd(site, save(imported(site, file)), version).put("a", "1") == 2
    member, packed = site.member(), site.folder / "backup.gz"
    packed.write_bytes(gzip.compress(file.read_bytes()))
    (member.data_dir / "lost+found").mkdir(parents=True)
    site.run("snapshot", "restore", packed, *member.identity())
    assert restore_etcd(site, save(member.start()), version).put("a", "1") == 1_000_000_002


def test_status_agrees_with_etcdutl_and_only_the_archive_keeps_authors(site):
    member = site.member().start()
    churn(member, random.Random(START), 60)
    status = lambda file, **options: json.loads(site.run("snapshot", "status", "-w=json", file, **options))
    for format in ("etcd", "folkmoot"):
        member.run("snapshot", "save", format, "--format", format)
        assert status(format)["totalKey"] == len(member.keys())
        assert ("127.0.0.1" in imported(site, format).run("history", "last")) == (format == "folkmoot")
    theirs = status("etcd", program=programs("newest")[2])
    assert all(status("etcd")[name] == theirs[name] for name in ("hash", "revision", "totalSize"))


def test_a_data_directory_is_imported_only_if_it_has_all_writes(site):
    etcd, member = start_etcd(site), site.member()
    churn(etcd, random.Random(START), 30)
    wanted, cluster = state(etcd), etcd.call("maintenance/status")["header"]["cluster_id"]
    assert "etcd is running" in site.run("import", etcd.data_dir, *member.identity(), fails=True)
    etcd.stop()
    copy = imported(site, etcd.data_dir)
    assert (state(copy), copy.call("maintenance/status")["header"]["cluster_id"]) == (wanted, cluster)
    etcd.start("--backend-batch-interval=1h").put("only-in-the-log", "x")
    etcd.kill()
    assert "entries=1" in site.run("import", etcd.data_dir, *member.identity(), fails=True)
    assert "entries=1" in site.run("import", etcd.data_dir, *member.identity(), "--ignore-log-tail")


def database(page_bytes=4096, **contents):
    """Returns a database with one leaf for each bucket."""

    def leaf(number, rows, flags=0):
        elements, data = b"", b""
        for index, (key, value) in enumerate(rows):
            elements += struct.pack("<IIII", flags, 16 * (len(rows) - index) + len(data), len(key), len(value))
            data += key + value
        return struct.pack("<QHHI", number, 2, len(rows), 0) + elements + data

    buckets = sorted((dict.fromkeys("key meta lease auth authUsers authRoles".split(), []) | contents).items())
    root = leaf(2, [(name.encode(), struct.pack("<QQ", 3 + at, 0)) for at, (name, _) in enumerate(buckets)], 1)
    meta = struct.pack("<IIIIQQqQQ", 0xED0CDAED, 2, page_bytes, 0, 2, 0, -1, 3 + len(buckets), 1)
    fnv = functools.reduce(lambda hash, byte: (hash ^ byte) * 0x100000001B3 % 2**64, meta, 0xCBF29CE484222325)
    pages = [struct.pack("<QQ", number, 4) + meta + struct.pack("<Q", fnv) for number in (0, 1)]
    pages += [root] + [leaf(3 + at, rows) for at, (_, rows) in enumerate(buckets)]
    return b"".join(page.ljust(page_bytes, b"\0") for page in pages)


def row(revision, more=b""):
    return struct.pack(">qcq", revision, b"_", 0), bytes([10, 1, ord("k"), 16, revision, 24, revision, 32, 1]) + more


def changed(data, at, new):
    return data[:at] + new + data[at + len(new) :]


def signed(data):
    return data + hashlib.sha256(data).digest()


PLAIN = database(key=[row(2)])
branch_to = lambda page: changed(PLAIN, 3 * 4096 + 8, struct.pack("<HHIIIQc", 1, 1, 0, 16, 1, page, b"a"))
REFUSED = {
    "checksum does not match": changed(signed(PLAIN), 20_000, b"\1"),
    "cut short": PLAIN[:-5000],
    "--skip-hash-check": PLAIN,
    "both meta pages": signed(changed(changed(PLAIN, 40, b"\7"), 4136, b"\7")),
    "used twice": signed(branch_to(3)),
    "page=99": signed(branch_to(99)),
    "out of order": signed(database(key=[row(3), row(2)])),
    "storageVersion=3.10": signed(database(meta=[(b"storageVersion", b"3.10.0")])),
    "not UTF-8": signed(database(authUsers=[(b"\xff", b"\x0a\x01\xff")])),
    "exceeds 1024": signed(database(authUsers=[(b"u", b"\x0a\x81\x08" + b"u" * 1025)])),
}
ACCEPTED = {
    "one meta page": changed(database(65536, key=[row(2)]), 16, b"\0"),
    "bucket=extra": database(key=[row(2)], extra=[]),
    "alarm=NOSPACE": database(key=[row(2)], alarm=[(b"\x08\x01\x10\x01", b"")]),
    "expire 60 s": database(key=[row(2, b"\x30\x07")]),
}


@pytest.mark.parametrize("text", [*REFUSED, *ACCEPTED])
def test_an_odd_file_is_refused_or_imported_with_a_warning(site, text):
    member = site.member()
    (site.folder / "odd").write_bytes((REFUSED | ACCEPTED)[text])
    flags = ["--skip-hash-check"] * (text in ACCEPTED)
    assert text in site.run("import", "odd", *member.identity(), *flags, fails=text in REFUSED)
    assert not member.data_dir.exists() if text in REFUSED else len(member.start().keys()) == 1


def follow(etcd, member, *flags):
    member.log.write_text("")
    process = etcd.site.spawn(
        FOLKMOOT, "import", "--from", etcd.endpoint, "--follow", *member.identity(), *flags, log=member.log
    )
    until(lambda: "Caught up" in member.log.read_text() or process.poll() is not None, 600)
    assert "Caught up" in member.log.read_text()
    return process


@both
def test_three_members_follow_and_a_lock_and_a_watch_outlast_the_move(site, version):
    etcd, members, chance, processes = start_etcd(site, version), site.cluster(), random.Random(START), []
    client = lambda log, *words: site.spawn(FOLKMOOT, "--endpoints", etcd.endpoint, *words, log=site.folder / log)
    holder = client("lock", "lock", "--ttl=300", "jobs")
    client("watch", "watch", "w", "--rev", etcd.put("w", "before"))
    until(lambda: "jobs/" in (site.folder / "lock").read_text() and "before" in (site.folder / "watch").read_text())
    # Each member begins with another snapshot.
    for member in members:
        processes.append(follow(etcd, member))
        etcd.call("lease/grant", ID=len(processes), TTL=600)
        for index in range(20):
            revision = etcd.put(f"k{index}", chance.randbytes(99), lease=len(processes) * (index % 2))
        etcd.call("kv/compaction", revision=revision)
    etcd.call("lease/revoke", ID=3)
    etcd.put("w", "during")
    until(lambda: "during" in (site.folder / "watch").read_text())
    site.run("import", "--from", etcd.endpoint, "--fence")
    assert [process.wait(60) for process in processes] == [0, 0, 0]
    with pytest.raises(OSError, match="corrupt"):
        etcd.put("w", "fenced")
    wanted = state(etcd)
    etcd.kill()
    members[0].endpoint = etcd.endpoint
    for member in [member.launch("--election-timeout=2500") for member in members]:
        assert state(member.ready()) == wanted
    members[1].put("w", "after")
    until(lambda: "after" in (site.folder / "watch").read_text())
    members[2].run("lock", "--try", "jobs", "true", fails=True)
    assert holder.poll() is None and "alarms" not in members[0].call("maintenance/alarm")
    # The way back.
    site.run("import", "--from", etcd.endpoint, "--fence")
    assert state(restore_etcd(site, save(members[0]), version)) == state(members[0])


def test_a_killed_import_is_repeated_also_from_a_bumped_etcd(site):
    first, member = start_etcd(site), site.member()
    revision = churn(first, random.Random(START), 30)
    etcd = restore_etcd(site, save(first), "newest", "--bump-revision=1000", "--mark-compacted")
    process = follow(etcd, member)
    process.kill()
    process.wait()
    assert member.launch().wait() == 1 and "interrupted" in member.log.read_text()
    assert follow(etcd, member, "--fence").wait(60) == 0
    assert member.start().keys() == etcd.keys() and member.put("a", "1") == revision + 1001
    etcd.run("alarm", "disarm")
    etcd.put("a", "1")


@both
def test_a_change_of_rights_fails_the_import(site, version):
    etcd, member, login = start_etcd(site, version), site.member(), "--user=root:root-pw"
    enable_auth(etcd)
    process = follow(etcd, member, login)
    etcd.run("role", "revoke-permission", "kim", "a", "b", login)
    site.run("import", "--from", etcd.endpoint, "--fence", login)
    assert process.wait(60) == 1 and "users or roles have changed" in member.log.read_text()
    assert member.launch().wait() == 1, "no empty cluster starts"
    site.run("import", "--from", etcd.endpoint, "--follow", *member.identity(), login)
    assert "kim" in member.start().run("user", "list", login)


def test_a_fenced_member_expires_no_lease(site):
    member = site.member().start()
    member.call("lease/grant", ID=1, TTL=5)
    member.put("a", "1", lease=1)
    member.call("maintenance/alarm", action="ACTIVATE", alarm="CORRUPT", memberID=0xFE4CE)
    overdue = time.monotonic() + 7
    until(lambda: not member.keys() or time.monotonic() > overdue)
    assert member.keys()
    member.run("alarm", "disarm")
    until(lambda: not member.keys())


@pytest.mark.nightly
def test_a_million_keys_move_under_writes(site):
    """Prints the figures of docs/guides/from-etcd.md."""
    etcd, member, chance = start_etcd(site), site.member(), random.Random(START)
    etcd.stop()
    etcd.start("--max-txn-ops=1000")
    for first in range(0, 1_000_000, 1000):
        puts = [
            {"key": b64(f"key/{n * 7919 % 10**6:07}"), "value": b64(chance.randbytes(256))}
            for n in range(first, first + 1000)
        ]
        etcd.call("kv/txn", success=[{"request_put": put} for put in puts])
    file, start = save(etcd), time.monotonic()
    _, status, usage = os.wait4(site.spawn(FOLKMOOT, "import", file, log=member.log).pid, 0)
    print(f"\nimport of a file: {time.monotonic() - start:.1f} s, {usage.ru_maxrss >> 10} MiB")
    assert status == 0
    events, acknowledged, done = site.folder / "events", {}, threading.Event()
    site.spawn(FOLKMOOT, "--endpoints", etcd.endpoint, "watch", "w", "-w=json", "--rev", etcd.put("w", ""), log=events)
    holder = site.spawn(FOLKMOOT, "--endpoints", etcd.endpoint, "lock", "--ttl=15", "jobs", log=site.folder / "lock")

    def write():
        connection, due = http.client.HTTPConnection(etcd.endpoint, timeout=60), time.monotonic()
        while not done.wait(max(0, due - time.monotonic())):
            due = max(due + 0.02, time.monotonic() - 1)
            try:
                connection.request("POST", "/v3/kv/put", json.dumps({"key": b64("w"), "value": b64("v" * 256)}))
                acknowledged[int(json.load(connection.getresponse())["header"]["revision"])] = time.monotonic()
            except (OSError, KeyError, http.client.HTTPException):
                connection.close()

    writers = [threading.Thread(target=write) for _ in range(20)]
    try:
        for writer in writers:
            writer.start()
        assert follow(etcd, member, "--fence").wait(600) == 0
        etcd.kill()
        member.endpoint, count = etcd.endpoint, len(acknowledged)
        member.start()
        # The writes last longer than the TTL of the lock.
        until(lambda: len(acknowledged) > count + 20_000, 600)
    finally:
        done.set()
    for writer in writers:
        writer.join()
    times, last = sorted(acknowledged.values()), member.put("w", "the end")
    print(f"writes before the fence: {count / (times[count - 1] - times[0]):.0f}/s")
    print(f"pause of writes: {max(b - a for a, b in zip(times, times[1:])):.1f} s")
    until(lambda: b64("the end") in events.read_text())
    seen = [event["kv"] for line in events.read_text().splitlines() for event in json.loads(line)["Events"]]
    assert [kv["version"] for kv in seen] == list(range(1, len(seen) + 1)) and holder.poll() is None
    assert {*acknowledged, last} <= {kv["mod_revision"] for kv in seen}
    for format in ("folkmoot", "etcd"):
        start = time.monotonic()
        member.run("snapshot", "save", format, "--format", format)
        print(f"save as {format}: {time.monotonic() - start:.1f} s, {(site.folder / format).stat().st_size >> 20} MiB")
    hashes = [
        store.run("endpoint", "hashkv", "--rev", last, "-w=simple").split(", ")[1]
        for store in (member, restore_etcd(site, "etcd", "newest"))
    ]
    assert hashes[0] == hashes[1]
