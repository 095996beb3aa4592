"""Lost rows neither open a store to every client, nor enter a backup that passes for an intact one."""

import random

import pytest
from harness import ErrorResponse, b64, form_cluster, start_all, until
from test_backups import OFTEN, files, restored, saved
from test_scrub_nightly import LOSE_ROWS, SCRUB_OFF, SCRUB_ON, VICTIM

pytestmark = pytest.mark.nightly

ROOT_LOGIN = "--user=root:secret"
SHORT_LOG = "--snapshot-catchup-entries=1"
# More entries than a leader with a short log keeps for a follower that is down.
FILLERS = 200


def enable_authentication(member):
    member.run("user", "add", "root:secret")
    member.run("user", "grant-role", "root", "root")
    member.run("auth", "enable")


def has_victim(member):
    return b64(VICTIM) in [kv["key"] for kv in member.keys(serializable=True)]


def lose_rows(member, text, family):
    member.stop()
    member.site.run(member.data_dir, text, family, program=LOSE_ROWS)


@pytest.mark.parametrize("only_in_the_log", [None, "user add bob:secret", "role add readers", "auth disable"])
def test_a_member_without_its_authentication_row_does_not_start_and_its_keys_can_be_saved(site, only_in_the_log):
    member = site.member().start()
    member.put("key", "value")
    enable_authentication(member)
    if only_in_the_log:
        member.stop()
        member.start().run(*only_in_the_log.split(), ROOT_LOGIN)
        member.kill()
    lose_rows(member, "auth", "sys")

    assert member.launch().wait() != 0
    assert "--drop-auth" in member.latest_log()

    snapshot = site.folder / "snapshot"
    site.run("snapshot", "save", snapshot, "--data-dir", member.data_dir)
    successor = site.member()
    assert "--drop-auth" in site.run("snapshot", "restore", snapshot, *successor.identity(), fails=True)
    site.run("snapshot", "restore", snapshot, *successor.identity(), "--drop-auth")
    assert [kv["key"] for kv in successor.start().keys()] == [b64("key")]


def test_a_member_that_has_also_lost_all_users_stops_serving_and_cannot_be_forced(site):
    intact, damaged, third = start_all(site.cluster())
    enable_authentication(damaged)
    lose_rows(damaged, "root", "sys")
    lose_rows(damaged, "auth", "sys")

    damaged.launch(SCRUB_ON, "--auto-repair=false")
    until(lambda: "automatic repair is off" in damaged.latest_log())
    with pytest.raises(ErrorResponse, match="out of service"):
        damaged.keys()
    assert "users and roles differ" in intact.run("inspect", ROOT_LOGIN, fails=True)

    for member in damaged, intact, third:
        member.kill()
    assert damaged.launch("--force-new-cluster").wait() != 0
    assert "differ from those of a majority" in damaged.latest_log()


def test_a_damaged_member_saves_only_its_changes_so_that_a_restore_loses_nothing(site):
    url = f"file://{site.folder}/backups"
    member = site.member(flags=[f"--backup-to={url}", OFTEN]).start()
    member.put(VICTIM, "value")
    member.run("backup", "now")
    lose_rows(member, VICTIM, "idx")
    member.start(SCRUB_ON)
    until(lambda: "saves no full backup" in member.latest_log())
    intact_backups = files(site, "full")

    member.stop()
    member.start("--backup-interval=1s", "--backup-keep=1", SCRUB_OFF)
    assert "the scrub reports damage" in member.run("backup", "now", fails=True)
    saved(site, url, member.put("later", "value"))
    member.stop()
    member.start("--backup-changes-interval=0").stop()
    assert files(site, "full") == intact_backups
    assert [kv["key"] for kv in restored(site, url).keys()] == [b64("later"), b64(VICTIM)]

    save = ["snapshot", "save", site.folder / "snapshot", "--data-dir", member.data_dir]
    assert "--salvage" in site.run(*save, fails=True)
    site.run(*save, "--salvage")


def test_a_damaged_member_saves_no_change_that_was_unsaved_at_its_start(site):
    backups = [f"--backup-to=file://{site.folder}/backups", OFTEN]
    member = site.member().start(*backups)
    member.run("backup", "now")
    member.stop()
    member.start().call("kv/txn", success=[{"request_put": {"key": b64(key)}} for key in ("first", VICTIM)])
    member.put("later", "value")
    lose_rows(member, VICTIM, "rev")
    member.start(SCRUB_ON)
    until(lambda: "found damaged data" in member.latest_log())
    member.stop()
    intact_backups = files(site, "*")

    member.start(*backups)
    until(lambda: "unsaved writes may have" in member.latest_log())
    assert "is damaged: repair that first" in member.run("inspect", fails=True)
    member.stop()
    assert files(site, "*") == intact_backups


def test_a_restore_refuses_the_changes_of_a_member_that_has_lost_all_users(site):
    url = f"file://{site.folder}/backups"
    member = site.member(flags=[f"--backup-to={url}", OFTEN]).start()
    enable_authentication(member)
    member.run("backup", "now", ROOT_LOGIN)
    lose_rows(member, "root", "sys")
    lose_rows(member, "auth", "sys")

    saved(site, url, member.start().put("later", "value"))
    member.stop()
    assert "had lost its users" in site.run("backup", "restore", url, *site.member().identity(), fails=True)
    assert "had lost its users" in site.run("backup", "verify", url, fails=True)


def test_a_damaged_leader_sends_its_first_snapshot_after_the_damage_has_ended(site):
    leader = site.member().start()
    leader.put(VICTIM, "value")
    lose_rows(leader, VICTIM, "rev")
    leader.start(SCRUB_ON)
    until(lambda: "found damaged data" in leader.latest_log())

    _, learner = form_cluster([leader, site.member()])
    leader.run("member", "add", learner.name, "--learner", "--peer-urls", learner.peer)
    learner.launch("--initial-cluster-state=existing")
    until(lambda: "established TCP streaming connection" in leader.latest_log())
    leader.run("compact", leader.put(VICTIM, "again"))

    until(lambda: "saved snapshot for another member" in leader.latest_log())
    before_snapshot, _, _ = leader.latest_log().partition("saved snapshot for another member")
    assert "scrub no longer finds this damage" in before_snapshot


@pytest.mark.parametrize("is_learner", [False, True])
def test_the_guide_ends_a_dispute_that_only_a_member_without_the_log_can_decide(site, is_learner):
    initial_members = start_all(site.cluster(2 if is_learner else 3))
    right, wrong = initial_members[:2]
    third = site.member() if is_learner else initial_members[2]
    third.stop()
    wrong.put(VICTIM, "value")
    wrong.stop()
    right.stop()
    site.run(wrong.data_dir, VICTIM, "rev", "idx", program=LOSE_ROWS)
    start_all([right, wrong], SCRUB_ON, SHORT_LOG)
    for number in range(FILLERS):
        right.put("filler", str(number))
    until(lambda: all("no majority shows which is right" in member.latest_log() for member in (right, wrong)))

    if is_learner:
        form_cluster([right, wrong, third])
        until(lambda: right.call("cluster/member/add", peerURLs=[third.peer], isLearner=True))
    third.launch("--initial-cluster-state=existing")

    right.stop()
    (right.data_dir / "member/damage").unlink()
    right.start(SCRUB_OFF, SHORT_LOG)
    right_id = int(right.call("maintenance/status")["header"]["member_id"])
    site.run("move-leader", f"{right_id:x}", "--endpoints", f"{right.endpoint},{wrong.endpoint}")
    until(lambda: has_victim(third))
    assert "saved snapshot for another member" in right.latest_log()
    if is_learner:
        third_id = third.call("maintenance/status")["header"]["member_id"]
        until(lambda: right.call("cluster/member/promote", ID=third_id))

    until(lambda: has_victim(wrong))


def test_the_guide_restores_a_lost_key_and_all_writes_although_a_full_backup_has_the_damage(site):
    url = f"file://{site.folder}/backups"
    member = site.member(flags=[f"--backup-to={url}", OFTEN]).start(SCRUB_ON)
    member.put(VICTIM, "value")
    member.run("backup", "now")
    until(lambda: "finished scrub" in member.latest_log())
    intact_backups = files(site, "full")

    lose_rows(member, VICTIM, "idx")
    member.start(SCRUB_OFF).put("before", "the damaged backup")
    member.run("backup", "now")
    saved(site, url, member.put("later", "value"))
    member.stop()
    member.start(SCRUB_ON)
    until(lambda: "found damaged data" in member.latest_log())
    assert "last passed at" in member.run("inspect", fails=True)
    member.stop()
    assert not has_victim(restored(site, url))

    for damaged_backup in set(files(site, "full")) - set(intact_backups):
        damaged_backup.unlink()
    assert [kv["key"] for kv in restored(site, url).keys()] == [b64("before"), b64("later"), b64(VICTIM)]


def test_inspect_does_not_pass_a_member_that_fails_on_its_read(site):
    member = site.member().start()
    member.put(VICTIM, "value")
    lose_rows(member, VICTIM, "rev")
    report = member.start(SCRUB_OFF).run("inspect", "--no-hash", fails=True)
    assert "the database cannot be read" in report


def test_the_guide_moves_the_readable_keys_of_a_member_with_a_bad_block(site):
    member = site.member().start()
    for number in range(12):
        member.put(f"key-{number}", random.Random(number).randbytes(12_000))
    member.stop()
    table = max(member.data_dir.rglob("*.sst"), key=lambda path: path.stat().st_size)
    with table.open("r+b") as file:
        file.seek(table.stat().st_size // 2)
        file.write(b"flip")
    member.start(SCRUB_ON)
    until(lambda: "found damaged data" in member.latest_log())

    readable = []
    for key in member.run("get", "", "--prefix", "--keys-only").split():
        try:
            readable += [kv["value"] for kv in member.call("kv/range", key=b64(key))["kvs"]]
        except ErrorResponse:
            member.run("delete", key)
    assert 0 < len(readable) < 12

    successor = site.member().start()
    mirror = ["make-mirror", successor.endpoint, "--endpoints", member.endpoint]
    site.spawn(site.folkmoot, *mirror, log=site.folder / "mirror.log")
    until(lambda: [kv["value"] for kv in successor.keys()] == readable)
