"""Whoever finds damage first, the member records it, serves no client, and is repaired within the same process."""

import random
import shutil

import pytest
from harness import ErrorResponse, b64, start_all, until
from inspection import expect, firing
from test_inspect import nightly

REPAIRED = "repaired this member"
KEYS = 12


def filled_cluster(site, *flags, count=3):
    """Returns members that have all applied some keys, and those keys."""
    members = start_all(site.cluster(count, flags=["--scrub-interval=0", *flags]))
    for number in range(KEYS):
        members[0].put(f"key-{number}", random.Random(number).randbytes(12_000))
    keys = members[0].keys()
    assert all(member.keys() == keys for member in members)
    return members, keys


def flip(path):
    """Changes bytes in the middle of the written part."""
    content = bytearray(path.read_bytes())
    value = content.find(random.Random(KEYS // 2).randbytes(64))
    at = value if value >= 0 else len(content.rstrip(b"\0")) // 2
    content[at : at + 4] = b"flip"
    path.write_bytes(content)


def truncate(path):
    path.write_bytes(path.read_bytes()[: path.stat().st_size // 2])


def delete(path):
    path.unlink()


def damage(member, pattern, harm):
    """Stops a member, and harms the largest of its files that match."""
    member.stop()
    harm(max((member.data_dir / "member").glob(pattern), key=lambda path: path.stat().st_size))


def wait_for_log(member, text):
    until(lambda: text in member.latest_log())


FILES = [("rocksdb", "db/*.sst"), ("rocksdb", "wal/*.wal"), ("rocksdb", "db/MANIFEST*"), ("rocksdb", "db/CURRENT")]
FILES += [("btree", "db/rows.*"), ("memory", "db/rows.*")]
FIRST_CASE, *OTHER_CASES = [(*file, harm) for file in FILES for harm in (flip, truncate, delete)]


@pytest.mark.parametrize(("engine", "pattern", "harm"), [FIRST_CASE, *(nightly(*case) for case in OTHER_CASES)])
def test_a_damaged_file_needs_no_operator(site, engine, pattern, harm):
    (damaged, intact, _), keys = filled_cluster(site, f"--storage-engine={engine}")
    damage(damaged, pattern, harm)

    assert until(damaged.launch().keys) == keys
    # A shorter MANIFEST can describe an earlier state, which the log brings up to date.
    if "MANIFEST" not in pattern:
        expect(intact, "degraded", "repaired")
        assert firing(damaged) == {"MemberRepaired"}
        assert "was repaired" in damaged.run("events")
        assert list(damaged.data_dir.glob("member/damaged-*"))

    damaged.kill()
    assert damaged.start().keys() == keys


def test_a_lost_log_waits_for_all_voters_and_a_second_damage_for_an_operator(site):
    (damaged, intact, third), keys = filled_cluster(site)
    damage(damaged, "wal/*.wal", flip)
    third.stop()

    damaged.launch()
    until(lambda: b"folkmoot_data_damaged 1" in damaged.request("/metrics"))
    assert not list(damaged.data_dir.glob("member/wal/damaged-*"))
    third.start()
    assert until(damaged.keys) == keys
    assert list(damaged.data_dir.glob("member/wal/damaged-*/*.wal"))

    damage(damaged, "db.*/*.sst", delete)
    wait_for_log(damaged.launch(), "second damage")
    with pytest.raises(ErrorResponse, match="out of service"):
        damaged.keys(serializable=True)
    assert "delete member/repaired" in expect(intact, "degraded", "quarantined repaired")

    (damaged.data_dir / "member/repaired").unlink()
    assert until(damaged.keys) == keys


def test_a_damaged_last_write_is_not_taken_for_a_torn_one(site):
    (damaged, intact, lagging), _ = filled_cluster(site)
    lagging.stop()
    until(lambda: intact.put("key", "the last write"))
    keys = intact.keys()
    damaged.pause()
    intact.kill()
    damaged.kill()
    for segment in damaged.data_dir.glob("member/wal/*.wal"):
        segment.write_bytes(segment.read_bytes().replace(b"the last write", b"the lost write"))

    # These two must not elect a leader that lacks the write.
    lagging.launch()
    wait_for_log(damaged.launch(), "found damaged data")
    intact.launch()

    assert all(until(member.keys) == keys for member in (damaged, intact, lagging))


@pytest.mark.nightly
def test_a_write_that_needs_a_damaged_row_does_not_end_the_process(site):
    (damaged, intact, _), _ = filled_cluster(site)
    damage(damaged, "db/*.sst", flip)
    damaged.start()

    for number in range(KEYS):
        until(lambda key=f"key-{number}": intact.call("kv/put", key=b64(key), ignore_value=True))
    wait_for_log(damaged, REPAIRED)
    assert until(damaged.keys) == intact.keys()


@pytest.mark.nightly
def test_a_member_serves_its_other_keys_until_a_majority_is_intact(site):
    (damaged, intact, third), keys = filled_cluster(site)
    damage(damaged, "db/*.sst", flip)
    damaged_id = damaged.start().call("maintenance/status")["header"]["member_id"]
    endpoints = f"{damaged.endpoint},{intact.endpoint},{third.endpoint}"
    site.run("move-leader", f"{int(damaged_id):x}", "--endpoints", endpoints)
    third.stop()

    with pytest.raises(ErrorResponse):
        damaged.keys(serializable=True)
    until(lambda: damaged.call("kv/range", key=b64("key-0")))
    until(lambda: intact.call("maintenance/status").get("leader", damaged_id) != damaged_id)
    assert REPAIRED not in damaged.latest_log()

    third.start()
    assert until(damaged.keys) == keys


@pytest.mark.nightly
def test_a_log_that_the_leader_finds_too_short_is_not_trusted_after_a_restart(site):
    (damaged, intact, third), _ = filled_cluster(site)
    damaged.stop()
    old_copy = shutil.copytree(damaged.data_dir, site.folder / "copy")
    damaged.start().put("later", "value")
    damaged.stop()
    shutil.rmtree(damaged.data_dir)
    old_copy.rename(damaged.data_dir)
    wait_for_log(damaged.launch("--auto-repair=false"), "automatic repair is off")

    # A new leader doesn't know what this member has acknowledged.
    for member in damaged, intact, third:
        member.kill()
    start_all([damaged, intact, third])
    assert "started a new one" in damaged.latest_log()
    assert damaged.keys() == intact.keys()


@pytest.mark.nightly
def test_two_of_five_members_are_repaired(site):
    members, keys = filled_cluster(site, count=5)
    damage(members[0], "db/*.sst", delete)
    damage(members[1], "wal/*.wal", delete)

    assert all(member.keys() == keys for member in start_all(members[:2]))


@pytest.mark.nightly
@pytest.mark.parametrize("step", ["found damaged", "started a new one", "received and saved", "set aside the state"])
def test_a_repair_survives_a_crash(site, step):
    (damaged, *_), keys = filled_cluster(site)
    damage(damaged, "wal/*.wal", truncate)

    wait_for_log(damaged.launch(), step)
    damaged.kill()
    assert until(damaged.launch().keys) == keys
    assert b"folkmoot_repairs_total 1" in damaged.request("/metrics")
