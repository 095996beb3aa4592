"""Scheduled backups to a directory, and restores from them."""

import json
import random
import re
import shutil
import socket
from datetime import datetime, timedelta, timezone

import pytest
from harness import HOST, b64, until
from inspection import expect

OFTEN = "--backup-changes-interval=100ms"
# Only `backup now`, a start and a change of users then end a change file.
RARELY = "--backup-changes-interval=1h"
FAILURES = "folkmoot_backup_failures_total"
CURRENT = 'folkmoot_backup_last_success_timestamp_seconds{kind="changes"}'


@pytest.fixture
def url(site):
    return f"file://{site.folder}/backups"


def files(site, kind):
    return sorted(site.folder.glob(f"backups/*/{kind}-*"))


def histories(site, url):
    return json.JSONDecoder().raw_decode(site.run("backup", "list", url, "-w", "json"))[0]["histories"]


def saved(site, url, revision):
    until(lambda: any(r["last"]["revision"] == revision for h in histories(site, url) for r in h["restorable"]))
    return revision


def metric(member, name):
    return float(re.search(f"^{re.escape(name)} (.*)", member.request("/metrics").decode(), re.M)[1])


def bootstrapped(site):
    """Returns a stopped member with data. An empty one would wait for a destination that fails."""
    member = site.member().start()
    member.stop()
    return member


def restored(site, url, *flags):
    member = site.member()
    site.run("backup", "restore", url, *member.identity(), "--keep-revision", *flags)
    return member.start()


def refused(site, url, *flags):
    member = site.member()
    output = site.run("snapshot", "restore", url, *member.identity(), *flags, fails=True)
    assert not member.data_dir.exists()
    return output


def hash_of(member, revision=0):
    response = member.call("maintenance/hashkv", revision=revision)
    return response["hash"], response["hash_revision"]


def versions(member, key):
    return member.call("folkmoot/versions", key=b64(key))["versions"]


def state(member):
    leases = sorted(lease["ID"] for lease in member.call("lease/leases").get("leases", []))
    return member.keys(), hash_of(member), leases, member.run("role", "list"), versions(member, "end")


def key_file(site, letter):
    (site.folder / letter).write_text(letter * 44 + "\n")
    return f"--backup-key-file={site.folder / letter}"


@pytest.mark.parametrize("engine", ["rocksdb", "btree", "memory"])
def test_a_random_history_is_restored_to_its_end_and_to_revisions_within(site, url, engine):
    rng, leases, roles, storage = random.Random(engine), [], [], f"--storage-engine={engine}"
    member = site.member().start("--backup-to", url, OFTEN, storage)
    saved(site, url, 1)
    for step in range(1, 241):
        key, action = f"k\0{rng.randrange(20)}", rng.randrange(20)
        if action < 3:
            leases.append(member.call("lease/grant", TTL=3600)["ID"])
        elif action < 5 and leases:
            member.call("lease/revoke", ID=leases.pop(rng.randrange(len(leases))))
        elif action < 7:
            member.call("kv/deleterange", key=b64(key), range_end=b64(key + "9"))
        elif action == 7:
            roles.append(f"r{step}")
            member.call("auth/role/add", name=roles[-1])
        elif action == 8 and roles:
            member.call("auth/role/delete", role=roles.pop(0))
        else:
            member.put(key, rng.randbytes(rng.choice([0, 9, 70_000])), lease=rng.choice([0, *leases]))
        if step % 60 == 0:
            last = saved(site, url, member.put("end", ""))
        if step == 90:
            member.kill()
            member.start("--backup-to", url, OFTEN, storage)
    for revision in rng.sample(range(2, last), 2):
        copy = restored(site, url, "--rev", revision, storage)
        assert (copy.keys(), hash_of(copy)) == (member.keys(revision=revision), hash_of(member, revision))
    member.call("kv/compaction", revision=last - 20)
    saved(site, url, member.put("end", ""))
    assert state(restored(site, url, storage)) == state(member)
    assert len(files(site, "full")) == 1


def test_a_restore_returns_to_the_millisecond_before_a_mistake(site, url):
    member = site.member().start("--backup-to", url, RARELY)
    member.run("user", "add", "root:secret")
    member.run("auth", "enable")
    site.env["ETCDCTL_USER"] = "root:secret"
    member.run("backup", "now")
    token = member.call("auth/authenticate", name="root", password="secret")["token"]
    for lease in 7, 8:
        member.call("lease/grant", token, ID=lease, TTL=3600)
        member.put(f"k{lease}", "v", lease=lease, token=token)
    before = member.run("history", "k7")
    member.run("lease", "revoke", "7")
    mistake = int(member.call("folkmoot/versions", token, key=b64("k7"))["versions"][0]["time_ms"])
    member.run("user", "add", "intruder:x")
    member.run("backup", "now")

    def at(ms):
        return restored(site, url, "--at", datetime.fromtimestamp(0, timezone.utc) + timedelta(milliseconds=ms))

    copy = at(mistake - 1)
    assert copy.run("history", "k7") == before and "root" in before
    assert copy.run("user", "list", "-w=simple").split() == ["root"]
    assert "TTL(60s)" in copy.run("lease", "timetolive", "7") and "TTL(3600s)" in copy.run("lease", "timetolive", "8")
    assert "deleted" in at(mistake).run("history", "k7")


def test_leaders_continue_one_history_and_a_cluster_is_restored_from_it(site, url):
    members = [member.launch("--backup-to", url, OFTEN) for member in site.cluster()]
    ids = [member.ready().call("maintenance/status")["header"]["member_id"] for member in members]
    for member, id in zip(members, ids, strict=True):
        saved(site, url, member.put("end", "before"))
        site.run("move-leader", f"{int(id):x}", "--endpoints", ",".join(one.endpoint for one in members))
    assert len(files(site, "full")) == 1
    members[0].run("backup", "now")
    expect(members[0], "sound")
    assert "Backups: all writes up to" in members[0].run("inspect")
    assert metric(members[2], 'folkmoot_backup_last_success_timestamp_seconds{kind="full"}') > 0
    last, keys = saved(site, url, members[0].put("end", "after")), members[0].keys()
    for member in members[:2]:
        member.kill()
    with pytest.raises(OSError):
        members[2].call("folkmoot/backup")
    members[2].kill()
    assert len(files(site, "full")) == 2
    for member in members:
        shutil.rmtree(member.data_dir)
        site.run("snapshot", "restore", url, *member.identity())
        member.launch()
    assert members[0].ready().keys() == keys and members[0].put("k", "") == last + 10**9 + 1


@pytest.mark.parametrize("event", ["emptied", "restored", "forced", "put back"])
def test_a_new_history_leaves_the_old_backups_alone(site, url, event):
    flags, member = ["--backup-to", url, OFTEN, "--backup-keep=1"], site.member().start()
    member.stop()
    shutil.copytree(member.data_dir, site.folder / "early")
    saved(site, url, member.start(*flags).put("k", "old"))
    member.stop()
    [old] = histories(site, url)
    if event == "forced":
        flags.append("--force-new-cluster")
    else:
        shutil.rmtree(member.data_dir)
    if event == "restored":
        site.run("snapshot", "restore", url, *member.identity())
    if event == "put back":
        shutil.copytree(site.folder / "early", member.data_dir)
    else:
        # The new cluster is ahead of the old backups, so only its disk distinguishes it.
        member.start(*flags[4:])
        for _ in range(20):
            member.put("k", "new")
        member.stop()
    member.start(*flags).run("backup", "now")
    assert histories(site, url)[:-1] == [old]
    assert old["url"] in refused(site, url)
    assert restored(site, old["url"]).keys()[0]["value"] == b64("old")


def test_retention_deletes_only_old_backups(site, url):
    member = site.member().start("--backup-to", url, "--backup-interval=200ms", "--backup-keep=2")
    first = until(lambda: files(site, "full"))[0]
    foreign = first.with_name("notes")
    foreign.touch()
    saved(site, url, member.put("k", "v"))
    until(lambda: not first.exists() and not files(site, "changes"))
    member.stop()
    assert len(files(site, "full")) in (2, 3) and foreign.exists()
    assert files(site, "full")[0].stat().st_mode & 0o777 == 0o600
    assert restored(site, files(site, "full")[-1]).keys()[0]["value"] == b64("v")


def test_a_compaction_or_a_new_key_is_followed_by_a_full_backup(site, url):
    member, keys = site.member(), [key_file(site, letter) for letter in "ab"]
    member.start("--backup-to", url, RARELY, keys[0])
    saved(site, url, 1)
    member.call("kv/compaction", revision=[member.put("k", "v") for _ in range(3)][-1], physical=True)
    for count, key in enumerate(keys, 2):
        member.stop()
        member.start("--backup-to", url, OFTEN, key)
        until(lambda count=count: len(files(site, "full")) == count)
    saved(site, url, member.put("end", ""))
    assert state(restored(site, url, keys[1])) == state(member)
    assert "wrong key" in refused(site, url, keys[0]) and "is encrypted" in refused(site, url)
    assert "revisions 4 to 5" in refused(site, url, *keys, "--rev=3")
    assert "wrong key" in site.run("backup", "verify", url, keys[1], fails=True)
    site.run("backup", "verify", url, *keys)


def test_only_backups_without_a_key_log_a_warning_and_only_once(site, url):
    member = bootstrapped(site)
    assert "backups are not encrypted" not in member.latest_log()
    for flags, warnings in ([], 1), ([key_file(site, "a")], 0):
        member.start("--backup-to", url, *flags).run("backup", "now")
        member.stop()
        assert member.latest_log().count("backups are not encrypted") == warnings


def test_damaged_and_missing_files_are_refused(site, url):
    member = site.member().start("--backup-to", url, OFTEN)
    saved(site, url, 1)
    for _ in range(3):
        saved(site, url, member.put("k", "v"))
    member.stop()
    for flag in "--rev=5", "--rev=0", "--at=2001-01-01T00:00Z", "--at=2999-01-01T00:00Z":
        assert "revisions 1 to 4" in refused(site, url, flag)
    assert "not encrypted" in refused(site, url, key_file(site, "a"))
    first, second, third = files(site, "changes")
    for path in files(site, "full")[0], second:
        good = path.read_bytes()
        for bad in b"", good[:-1], good[:99] + bytes([good[99] ^ 1]) + good[100:], first.read_bytes():
            path.write_bytes(bad)
            assert path.name in refused(site, url) and path.name in site.run("backup", "verify", url, fails=True)
        path.write_bytes(good)
    second.unlink()
    assert "revisions 1 to 2" in refused(site, url) and "missing" in site.run("backup", "verify", url, fails=True)

    # Each file is intact, and the names have no gap.
    words, lost = third.name.split("-"), second.name.split("-")
    words[1], words[4] = lost[1], lost[4]
    bridge = third.rename(third.with_name("-".join(words)))
    for output in refused(site, url), site.run("backup", "verify", url, fails=True):
        assert "revisions are missing after 2" in output
    bridge.rename(third)

    member.start("--backup-to", url, OFTEN)
    saved(site, url, 4)


def test_a_member_serves_while_its_destination_fails_and_then_catches_up(site, url):
    link = site.folder / "backups"

    def point_to(target):
        (site.folder / "link").symlink_to(target)
        (site.folder / "link").replace(link)

    (site.folder / "disk").mkdir()
    point_to("disk")
    member = site.member().start("--backup-to", url, OFTEN)
    member.run("backup", "now")
    point_to(member.log)
    revision = member.put("end", "")
    until(lambda: metric(member, FAILURES))
    assert "Not a directory" in member.run("backup", "now", fails=True)
    assert "backups fail" in expect(member, "degraded", "backup-fails") and "backup failed" in member.log.read_text()
    point_to("disk")
    saved(site, url, revision)
    expect(member, "sound")
    assert len(histories(site, url)[0]["restorable"]) == 1


def test_a_member_serves_and_stops_while_s3_hangs(site):
    port = site.port()
    with socket.create_server((HOST, port)):
        env = {"AWS_ENDPOINT_URL": f"http://{HOST}:{port}", "AWS_ACCESS_KEY_ID": "a", "AWS_SECRET_ACCESS_KEY": "b"}
        patient = bootstrapped(site).start("--backup-to=s3://b", env=env | {"AWS_TIMEOUT": "1h"})
        member = bootstrapped(site).start("--backup-to=s3://b", env=env | {"AWS_TIMEOUT": "50ms"})
        until(lambda: metric(member, FAILURES))
        assert "timed out" in member.log.read_text()
        patient.put("k", "v")
        patient.stop()


def test_invalid_settings_are_refused_without_their_secrets(site, url):
    (site.folder / "short").write_text("hunter2")
    for flags, env, reason in [
        (["--backup-to=backups"], {}, "file:///"),
        (["--backup-to=s3://me:hunter2@bucket"], {}, "AWS_SECRET_ACCESS_KEY"),
        (["--backup-to=s3://b"], {"AWS_SESSION_TOKEN": "hunter2\n"}, "AWS_SESSION_TOKEN"),
        (["--backup-to=s3://b"], {"AWS_ENDPOINT_URL": "localhost:9000"}, "AWS_ENDPOINT_URL"),
        (["--backup-to", url, "--backup-key-file=short"], {}, "32 to 1024"),
        (["--data-dir=data", f"--backup-to=file://{site.folder}/data/backups"], {}, "inside the data directory"),
        (["--restore-if-empty"], {}, "set --backup-to"),
        (["--backup-keep=0d"], {}, "24h,7d,4w"),
        (["--backup-interval=0"], {}, "backup-interval"),
    ]:
        output = site.run("serve", *flags, env=env, fails=True)
        assert reason in output and "hunter2" not in output


def test_backups_that_vanish_are_written_again(site, url):
    member = site.member().start("--backup-to", url, OFTEN)
    for value in "123":
        saved(site, url, member.put("key", value))
    (site.folder / "backups").rename(site.folder / "gone")
    saved(site, url, member.put("key", "4"))
    assert metric(member, FAILURES) > 0 and restored(site, url).keys() == member.keys()


@pytest.mark.parametrize("kind, position", [("changes", 0), ("changes", -1), ("full", 0)])
def test_a_deleted_file_ends_the_restorable_time_until_the_leader_has_closed_the_gap(site, url, kind, position):
    member = site.member().start("--backup-to", url, OFTEN)
    saved(site, url, 1)
    for value in "123":
        revision = saved(site, url, member.put("key", value))

    # The leader can't write a backup while the place for its temporary files is away.
    scratch = member.data_dir / "member/tmp"
    moved = scratch.rename(site.folder / "moved")
    files(site, kind)[position].unlink()
    ranges = histories(site, url)[0]["restorable"]
    restorable_ms = ranges[-1]["last"]["time_ms"] if ranges else 0
    until(lambda: round(metric(member, CURRENT) * 1000) == restorable_ms)
    report = json.loads(member.run("inspect", "-w=json", fails=True))
    assert report["backups"]["currentTimeMs"] == restorable_ms

    moved.rename(scratch)
    saved(site, url, revision)
    expect(member, "sound")
    assert restored(site, url).keys() == member.keys()


def test_a_restore_to_a_time_works_before_all_initial_members_have_started(site, url):
    majority = site.cluster(program=site.link("etcd"))[:2]
    members = [member.launch("--backup-to", url, RARELY, "--election-timeout=2500") for member in majority]
    member = [member.ready() for member in members][0]
    member.run("backup", "now")
    member.put("key", "value")
    target = datetime.now(timezone.utc)
    member.run("backup", "now")
    output = site.run("snapshot", "restore", url, *site.member().identity(), "--at", target)
    assert "revision 2," in output


def test_a_compaction_waits_for_the_change_file_of_its_revisions(site, url):
    member = site.member().start("--backup-to", url, RARELY)
    member.run("backup", "now")
    for role in "ab":
        revision = member.put("key", role)
        member.run("role", "add", role)
        saved(site, url, revision)
    fulls = files(site, "full")
    member.run("del", "key")
    member.call("kv/compaction", revision=[member.put("end", value) for value in "12"][-1], physical=True)
    assert state(restored(site, url)) == state(member) and files(site, "full") == fulls
