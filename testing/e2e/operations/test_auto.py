"""`--initial-cluster-state auto` with real processes. The simulator's profile `auto` covers the orders of events."""

import json
import random
import shutil
import time

import pytest
from harness import form_cluster, start_all, until

AUTO = "--initial-cluster-state=auto"


def wipe(member):
    member.kill()
    shutil.rmtree(member.data_dir, ignore_errors=True)
    member.log.unlink()


def voters(member, token=None):
    members = member.call("cluster/member/list", token, linearizable=True)["members"]
    assert not any(one.get("isLearner") for one in members)
    return {one["name"]: one["ID"] for one in members}


def waits(member, reason):
    until(lambda: reason in member.log.read_text() or (member.data_dir / "member").exists())
    assert member.is_running() and not (member.data_dir / "member").exists()


def test_a_lost_member_replaces_itself_with_tls_and_without_a_password(site):
    members = lost, other, _ = site.cluster()
    for member in members:
        member.peer = member.peer.replace("http:", "https:")
    start_all(form_cluster(members), AUTO, "--peer-auto-tls")
    other.put("key", "value")
    before, keys = voters(other), other.keys()
    for line in ["user add root:secret", "role add root", "user grant-role root root", "auth enable"]:
        other.run(*line.split())
    wipe(lost)
    lost.start(AUTO, "--peer-auto-tls")
    other.stop()
    token = until(lambda: lost.call("auth/authenticate", name="root", password="secret"))["token"]
    after = until(lambda: voters(lost, token))
    assert after.pop(lost.name) != before.pop(lost.name) and after == before
    assert lost.keys(token=token) == keys


def test_a_removed_member_returns_only_when_it_is_added_and_each_step_is_audited(site):
    members = first, second, removed = site.cluster(flags=[AUTO, "--strict-reconfig-check=false"])
    for member in members:
        member.flags.append(f"--audit-log={member.name}.audit")
    start_all(members)

    def audited(member_id):
        lines = [json.loads(line) for log in site.folder.glob("*.audit") for line in log.read_text().splitlines()]
        about = f"{int(member_id):x}"
        return {(line["method"], "automatic" in line) for line in lines if line.get("about-member") == about}

    old_id = voters(first)[removed.name]
    first.call("cluster/member/remove", ID=old_id)
    wipe(removed)
    second.stop()
    second.start()
    removed.launch()
    admit = f"member add {removed.name} --peer-urls {removed.peer} --learner"
    until(lambda: admit in first.latest_log() and admit in second.latest_log())
    assert removed.name not in voters(first) and ("MemberRemove", False) in audited(old_id)

    first.run(*admit.split())
    new_id = voters(removed.ready())[removed.name]
    until(lambda: audited(new_id) == {("MemberAdd", False), ("MemberPromote", True)})

    wipe(removed)
    replacement_id = voters(removed.start())[removed.name]
    until(lambda: audited(replacement_id) == {("MemberAdd", True), ("MemberPromote", True)})

    first_id = voters(first)[first.name]
    for member in members:
        member.kill()
    first.start("--force-new-cluster")
    until(lambda: audited(first_id) == {("ForceNewCluster", False)})


def test_an_empty_majority_waits_until_a_quorum_with_data_is_back(site):
    members = first, second, third = start_all(site.cluster(), AUTO)
    first.put("key", "value")
    keys = third.keys()
    for member in members:
        member.kill()
    volume = second.data_dir.rename(site.folder / "volume")
    for member in (first, second):
        wipe(member)
        member.launch(AUTO)
    waits(first, "m2: is empty; m3: cannot connect")
    waits(second, "m1: is empty; m3: cannot connect")
    third.launch(AUTO)
    waits(first, "m3: has data, but no leader")
    second.stop()
    volume.rename(second.data_dir)
    second.start(AUTO)
    assert first.ready().keys() == keys and len(voters(first)) == 3


def test_empty_members_join_a_restored_one_when_all_respond(site):
    source = site.member().start(AUTO)
    source.put("key", "value")
    source.run("snapshot", "save", "backup")
    restored, early, late = site.cluster()
    site.run("snapshot", "restore", "backup", *restored.identity())
    restored.launch(AUTO)
    waits(early.launch(AUTO), f"{restored.name}: has data, but no leader")
    assert late.start(AUTO).keys() == early.ready().keys() == source.keys()


def test_members_with_different_initial_clusters_do_not_bootstrap(site):
    first, second, _ = site.cluster()
    first.initial_cluster = first.initial_cluster.rpartition(",")[0]
    second.launch(AUTO)
    waits(first.launch(AUTO), "m2: has another --initial-cluster")


def test_a_directory_that_has_held_a_member_prevents_a_bootstrap(site):
    used, empty = site.cluster(2)
    used.data_dir.mkdir()
    (used.data_dir / "LOCK").write_text("pid 1\n")
    used.launch(AUTO)
    waits(empty.launch(AUTO), "m1: waits for an existing cluster")
    waits(used, "delete its file LOCK")


@pytest.mark.nightly
@pytest.mark.parametrize("seed, count", [(1, 3), (2, 3), (3, 5)])
def test_bootstrap_and_replacement_survive_kills(site, seed, count):
    choice, members = random.Random(seed), site.cluster(count)

    def kill_often(victims):
        for _ in range(12):
            # The pause only chooses the moment of the fault.
            time.sleep(choice.random() ** 2)
            victim = choice.choice(victims)
            assert victim.is_running(), victim.log_tail()
            victim.kill()
            victim.launch(AUTO)
        for member in members:
            member.ready()

    kill_often([member.launch(AUTO) for member in members])
    for number in range(3):
        until(lambda: members[0].put(f"key{number}", "value"))
        keys, lost = until(members[0].keys), choice.sample(members, count // 2)
        for member in lost:
            wipe(member)
        kill_often([member.launch(AUTO) for member in lost])
        assert all(until(member.keys) == keys and len(voters(member)) == count for member in members)


@pytest.mark.nightly
def test_waiting_members_join_a_forced_survivor_and_an_old_volume_stays_out(site):
    members = survivor, first, second = start_all(site.cluster(), AUTO)
    survivor.put("key", "value")
    keys = survivor.keys()
    for member in members:
        member.kill()
    volume = first.data_dir.rename(site.folder / "volume")
    for member in (first, second):
        wipe(member)
        member.launch(AUTO)
    waits(first, "m3: is empty")
    survivor.start(AUTO, "--force-new-cluster")
    assert first.ready().keys() == second.ready().keys() == keys
    before = voters(survivor)
    wipe(first)
    volume.rename(first.data_dir)
    assert first.launch(AUTO).wait() == 0 and "permanently removed" in first.log.read_text()
    assert until(lambda: voters(survivor)) == before


def test_a_waiting_member_starts_when_its_directory_receives_data(site):
    site.member().start().run("snapshot", "save", "backup")
    member = site.cluster()[0].launch(AUTO)
    waits(member, "waiting for")
    site.run("snapshot", "restore", "backup", *member.identity())
    until(lambda: '"revision":1000000001' in member.log.read_text())
