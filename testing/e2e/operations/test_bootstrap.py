"""Empty members beside data, which another initial member or the backups may have."""

import json
import re
import shlex
import shutil
import signal
import urllib.error
import urllib.request

import pytest
from harness import ErrorResponse, form_cluster, start_all, until
from inspection import expect

QUICK = ["--heartbeat-interval=30", "--election-timeout=300"]


def values(member):
    return [(key["key"], key["value"]) for key in until(lambda: [member.keys()])[0]]


def wipe(member):
    member.kill()
    shutil.rmtree(member.data_dir)


def waits(member, text):
    """Returns the log line with `text` of a member that has created no data."""

    def find():
        assert member.is_running() and not (member.data_dir / "member").exists(), member.log_tail()
        return next((line for line in member.latest_log().split("\n")[:-1] if text in line), None)

    return json.loads(until(find))


def refuses(member, text):
    assert not member.comes_up() and text in member.latest_log(), member.log_tail()


def imported_on_one(site):
    """Returns three stopped members and their data, which only the first has, under the id of their empty cluster."""
    members = start_all(site.cluster(flags=[*QUICK, "--auto-repair"]))
    first = members[0]
    until(lambda: first.put("key", "value"))
    data = values(first)
    cluster_id = first.call("maintenance/status")["header"]["cluster_id"]
    first.run("snapshot", "save", "etcd.db", "--format=etcd")
    for member in members:
        wipe(member)
    site.run("import", "etcd.db", "--cluster-id", cluster_id, *first.identity())
    return members, data


def lost_with_backups(site, count):
    """Returns stopped, empty members, and the data in their backups."""
    (site.folder / "key").write_text("k" * 44)
    flags = [*QUICK, f"--backup-to=file://{site.folder}/team's backups", "--backup-key-file=key"]
    members = site.cluster(count, flags=flags)
    source = site.member(name=members[0].name, flags=flags).start()
    source.put("key", "value")
    source.run("backup", "now")
    data = values(source)
    wipe(source)
    return members, data


def listens(member):
    until(lambda: "cannot connect to a peer" in member.latest_log())


@pytest.mark.parametrize("flag", ["--initial-cluster-state=new", "--initial-cluster-token=other"])
def test_empty_members_copy_an_import_that_ran_on_one_member(site, flag):
    (first, *empty), data = imported_on_one(site)
    listens(first.launch())
    start_all(empty, flag)
    assert all(values(member) == data for member in (first, *empty))


def test_an_empty_cluster_that_started_first_does_not_replace_an_import(site):
    (first, *empty), data = imported_on_one(site)
    # Only etcd's rule lets a majority create a cluster.
    for member in empty:
        member.program = site.link("etcd")
    start_all(empty)
    first.launch()
    until(lambda: "second cluster" in first.latest_log() and "rejected a peer" in first.latest_log())
    assert "ID mismatch" not in first.latest_log(), "start scripts discard the data after this text"

    for member in empty:
        wipe(member)
    assert all(values(member) == data for member in start_all(empty))


def test_an_empty_majority_waits_for_the_member_with_the_data_and_says_so(site):
    (first, *empty), data = imported_on_one(site)
    reason = f"waiting for {first.name} (does not answer):"
    for member in [member.launch() for member in empty]:
        waits(member, reason)

    with pytest.raises(ErrorResponse, match=re.escape(reason)):
        empty[0].request("/readyz")
    assert reason in empty[0].run("inspect", "--endpoints", first.endpoint, fails=True)

    first.launch()
    assert all(values(member.ready()) == data for member in empty)


def test_inspect_reports_a_wait_over_tls_and_before_a_login(site):
    member, absent = site.cluster(2)
    url = f"https://{member.endpoint}"
    waits(member.launch("--auto-tls", "--listen-client-urls", url, "--advertise-client-urls", url), absent.name)

    flags = ["--endpoints", url, "--insecure-skip-tls-verify", "--user=root:secret", "--command-timeout=60s"]
    assert f"waiting for {absent.name} " in site.run("inspect", *flags, fails=True)


@pytest.mark.parametrize("state", ["new", "auto"])
def test_member_add_is_enough_to_join(site, state):
    first = site.member(flags=QUICK).start()
    first.put("key", "value")
    _, second = form_cluster([first, site.member(flags=QUICK)])
    added = first.call("cluster/member/add", peerURLs=[second.peer])["member"]

    assert values(second.start(f"--initial-cluster-state={state}")) == values(first)
    assert second.call("maintenance/status")["header"]["member_id"] == added["ID"]


def test_under_the_name_etcd_a_new_token_replaces_a_cluster_member_by_member(site):
    """As in etcd's `TestInPlaceRecovery`."""
    members = start_all(site.cluster(program=site.link("etcd"), flags=QUICK), "--initial-cluster-token=old")
    until(lambda: members[0].put("key", "value"))
    assert all(values(member) for member in members)

    for member in members:
        wipe(member)
        member.launch("--initial-cluster-token=new")
        assert member.comes_up(lambda: "opened the data directory" in member.latest_log()), member.log_tail()
    assert all(values(member.ready()) == [] for member in members)


def test_empty_members_wait_beside_their_backups_until_the_logged_command_has_run(site):
    members, data = lost_with_backups(site, 3)
    for member in members:
        member.launch()
    commands = [waits(member, "a restore of its backups")["restore"] for member in members]
    site.run(*shlex.split(commands[1])[1:])
    assert all(values(member.ready()) == data for member in members)


@pytest.mark.parametrize("state", ["new", "auto"])
def test_members_without_the_destination_wait_beside_one_that_has_found_backups(site, state):
    (witness, *blind), data = lost_with_backups(site, 3)
    command = waits(witness.launch(), "a restore of its backups")["restore"]
    for member in blind:
        member.flags += [f"--initial-cluster-state={state}", f"--backup-to=file://{site.folder}/unmounted"]
        waits(member.launch(), f"{witness.name} (sees backups that this member does not)")

    witness.stop()
    for member in blind:
        member.stop()
        member.launch()
    for member in blind:
        waits(member, f"waiting for {witness.name} (does not answer):")

    waits(witness.launch(), "a restore of its backups")
    site.run(*shlex.split(command)[1:])
    assert all(values(member.ready()) == data for member in (witness, *blind))


def test_members_that_see_different_backups_restore_none(site):
    members, _ = lost_with_backups(site, 3)
    shutil.copytree(site.folder / "team's backups", site.folder / "local")
    (history,) = (site.folder / "local").iterdir()
    shutil.copytree(history, history.with_name("20200101T000000.000Z-00000001"))

    members[0].launch("--restore-if-empty", f"--backup-to=file://{site.folder}/local")
    for member in members[1:]:
        member.launch("--restore-if-empty")
    for member in members[1:]:
        waits(member, f"{members[0].name} (sees backups that this member does not)")


def test_a_write_passes_a_waiting_member_on_its_way_to_one_that_serves(site):
    (waiting,), _ = lost_with_backups(site, 1)
    waits(waiting.launch(), "a restore of its backups")
    serving = site.member().start()
    # Each command draws its first endpoint.
    for _ in range(10):
        site.run("put", "key", "value", f"--endpoints={waiting.endpoint},{serving.endpoint}")


@pytest.mark.parametrize("state", ["new", "existing", "auto"])
def test_members_restore_by_themselves_only_when_all_are_empty(site, state):
    members, data = lost_with_backups(site, 3)
    flags = ["--restore-if-empty", f"--initial-cluster-state={state}"]
    for member in [member.launch(*flags) for member in members[:2]]:
        waits(member, f"waiting for {members[2].name} (does not answer):")
    members[2].launch(*flags)
    assert all(values(member.ready()) == data for member in members)
    assert sum("restored the newest backup" in member.latest_log() for member in members) == 1


def test_a_flag_that_abandons_one_history_does_not_abandon_the_next(site):
    (member,), _ = lost_with_backups(site, 1)
    abandon = waits(member.launch(), "a restore of its backups")["abandon"]
    member.stop()
    assert values(member.start(abandon)) == []
    member.put("key", "later")
    member.run("backup", "now")
    data = values(member)

    wipe(member)
    assert waits(member.launch(abandon), "a restore of its backups")["abandon"] != abandon
    member.stop()
    assert values(member.start(abandon, "--restore-if-empty")) == data


@pytest.mark.parametrize("successor", ["abandon", "restore"])
@pytest.mark.parametrize("volume", ["current", "early"])
def test_an_old_volume_that_returns_is_reported_and_ends_every_automatic_choice(site, successor, volume):
    member = site.member(flags=[*QUICK, f"--backup-to=file://{site.folder}/backups"])
    for copy in "early", "current":
        member.start()
        for _ in range(10):
            member.put("key", copy)
        member.run("backup", "now")
        member.stop()
        shutil.copytree(member.data_dir, site.folder / copy)
    shutil.rmtree(member.data_dir)

    flags = ["--restore-if-empty"]
    if successor == "abandon":
        flags.append(waits(member.launch(), "a restore of its backups")["abandon"])
        member.stop()
    member.start(*flags).put("key", "successor")
    member.run("backup", "now")
    data = values(member)
    wipe(member)

    shutil.copytree(site.folder / volume, member.data_dir)
    member.start(*flags).run("backup", "now")
    # An early volume begins a history of its own, which only the listing after its first backup contains.
    member.run("backup", "now")
    assert "backups fail" in member.run("inspect", fails=True)
    report = next(line for line in member.latest_log().splitlines() if "continues a superseded history" in line)
    wipe(member)

    choice = waits(member.launch(*flags), json.loads(report)["successor"])
    assert "a choice between histories" in choice["msg"]
    site.run(*shlex.split(choice["restore"])[1:])
    assert values(member.ready()) == data


def test_a_new_cluster_waits_visibly_for_its_destination_but_an_added_member_joins(site):
    obstacle = site.folder / "backups"
    obstacle.touch()
    metrics = f"http://{site.address()}"
    first, second = site.cluster(2, flags=[*QUICK, "--strict-reconfig-check=false", f"--backup-to=file://{obstacle}"])
    waits(first.launch("--listen-metrics-urls", metrics), "cannot list the backups")
    with pytest.raises(urllib.error.HTTPError) as failure:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{metrics}/readyz", timeout=60)
    assert failure.value.code == 503 and b"waiting for the destination" in failure.value.read()
    assert first.stop() == -signal.SIGTERM

    first.launch()
    waits(second.launch("--backup-to="), f"{first.name} (cannot list its backups)")
    obstacle.unlink()
    until(lambda: second.put("key", "value"))

    *_, late = form_cluster([first, second, site.member(flags=QUICK)])
    until(lambda: second.call("cluster/member/add", peerURLs=[late.peer]))
    assert values(late.start("--backup-to=file:///dev/null/backups")) == values(first)


def rolled_back(site, write="put key value"):
    """Returns a stopped member whose volume lacks the last write, and the data in its backups."""
    member = site.member(flags=[*QUICK, f"--backup-to=file://{site.folder}/backups"]).start()
    member.run("backup", "now")
    member.stop()
    shutil.copytree(member.data_dir, site.folder / "early")

    member.start().run(*write.split())
    member.run("backup", "now")
    data = values(member)
    wipe(member)
    shutil.copytree(site.folder / "early", member.data_dir)
    return member, data


@pytest.mark.parametrize("advice", ["restore", "abandon"])
@pytest.mark.parametrize("write", ["put key value", "role add without-revision"])
def test_a_member_behind_its_backups_is_forced_only_with_consent(site, advice, write):
    member, data = rolled_back(site, write)
    refuses(member.launch("--force-new-cluster"), "the backups have log entries after")
    refusal = member.latest_log()
    if advice == "restore":
        wipe(member)
        site.run(*shlex.split(re.search("`folkmoot (.*?)`", refusal)[1]))
        assert values(member.start("--force-new-cluster")) == data
    else:
        consent = re.search(r"--abandon-history=[\w.-]+", refusal)[0]
        assert values(member.start("--force-new-cluster", consent)) == []
    expect(member, "sound")


def test_a_forced_member_is_not_called_behind_a_restore_that_lacks_its_writes(site):
    url = f"file://{site.folder}/backups"
    member = site.member(flags=[*QUICK, f"--backup-to={url}", "--backup-changes-interval=0"]).start()
    member.run("backup", "now")
    member.put("key", "in no backup")
    data = values(member)
    member.kill()

    premature = site.member(flags=member.flags)
    site.run("snapshot", "restore", url, *premature.identity())
    premature.start().run("backup", "now")
    premature.kill()

    refuses(member.launch("--force-new-cluster"), "it has writes that its own backups lack")
    consent = re.search(r"--abandon-history=[\w.-]+", member.latest_log())[0]
    assert values(member.start("--force-new-cluster", consent)) == data
    expect(member, "sound")


def test_a_member_that_was_forced_without_its_backups_reports_that_it_is_behind(site):
    member, _ = rolled_back(site)
    unmounted = f"--backup-to=file://{site.folder}/unmounted"
    member.start("--force-new-cluster", unmounted).stop()
    member.start(unmounted).stop()
    refuses(member.launch("--force-new-cluster"), "an earlier recovery has skipped")

    member.start().run("backup", "now")
    expect(member, "degraded", "backup-fails")
    member.stop()
    refuses(member.launch("--force-new-cluster"), "an earlier recovery has skipped")


def test_a_refused_force_names_the_survivor_and_not_an_empty_member_before_it(site):
    members = start_all(site.cluster(flags=QUICK))
    forced, *others = members
    until(lambda: forced.put("key", "value"))
    ids = {one["name"]: int(one["ID"]) for one in forced.call("cluster/member/list")["members"]}
    empty, survivor = sorted(others, key=lambda member: ids[member.name])
    forced.kill()
    wipe(empty)
    waits(empty.launch("--initial-cluster-state=auto"), "waiting for")

    refuses(forced.launch("--force-new-cluster"), f"responding: {survivor.name}=")


def test_a_member_is_not_forced_beside_a_restored_cluster_that_lists_it(site):
    members = site.cluster(flags=QUICK)
    start_all(members)
    *restored, survivor = members
    survivor.run("snapshot", "save", "old.db")
    survivor.kill()
    for member in restored:
        wipe(member)
        site.run("snapshot", "restore", "old.db", *member.identity())
    start_all(restored)
    refuses(survivor.launch("--force-new-cluster"), "another cluster serves at the addresses")


@pytest.mark.parametrize("was_reported", [True, False])
def test_a_member_that_overtakes_the_history_that_it_fell_behind_does_not_write_into_it(site, was_reported):
    member, _ = rolled_back(site)
    (original,) = (site.folder / "backups").iterdir()
    files = set(original.iterdir())
    if was_reported:
        member.start().run("backup", "now")
        member.kill()

    member.start(f"--backup-to=file://{site.folder}/unmounted")
    for _ in range(10):
        member.put("key", "stale")
    member.stop()
    member.start().run("backup", "now")
    assert set(original.iterdir()) == files
    expect(member, "degraded", "backup-fails")


def test_a_start_below_the_backups_is_reported_until_an_operator_chooses(site):
    member, _ = rolled_back(site)
    for _ in range(2):
        member.start().put("key", "stale")
        member.run("backup", "now")
        expect(member, "degraded", "backup-fails")
        member.stop()

    member.data_dir.rename(site.folder / "stale")
    waits(member.launch("--restore-if-empty"), "a choice between histories")
    member.stop()
    shutil.rmtree(min((site.folder / "backups").iterdir()))
    shutil.copytree(site.folder / "stale", member.data_dir, dirs_exist_ok=True)
    expect(member.start(), "sound")


def test_a_drill_and_its_original_do_not_restore_each_other_by_themselves(site):
    (original,), data = lost_with_backups(site, 1)
    drill = site.member(flags=original.flags).launch("--restore-if-empty")
    command = waits(drill, "other names or hosts")["restore"]
    site.run(*shlex.split(command)[1:])
    drill.ready().put("key", "drill")
    drill.run("backup", "now")

    choice = waits(original.launch("--restore-if-empty"), f"({original.name}@")
    site.run(*shlex.split(choice["restore"])[1:])
    assert values(original.ready()) == data


def test_an_overwritten_key_for_backups_is_reported(site):
    (member,), _ = lost_with_backups(site, 1)
    member.start("--restore-if-empty")
    (site.folder / "key").write_text("x" * 44)
    assert "--backup-key-file" in expect(member, "degraded", "next-start")


def test_the_advice_completes_a_restore_while_one_machine_is_gone(site):
    (first, second, _), data = lost_with_backups(site, 3)
    for member in first, second:
        member.launch("--initial-cluster-state=auto")
    site.run(*shlex.split(waits(first, "a restore of its backups")["restore"])[1:])
    advice = waits(second, "start this member once")["msg"]
    second.stop()
    assert values(second.start(advice.split()[-1])) == data
