"""The procedures of docs/guides/upgrades.md. The file `previous-release` names the commit to upgrade from."""

import contextlib
import itertools
import json
import os
import shutil
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import FOLKMOOT, HANG_SECONDS, ROOT, b64, start_all, until

# This build, acting as a later release with a new format.
NEXT_RELEASE = ["env", "UNSAFE_FOLKMOOT_NEXT_FORMAT=1", FOLKMOOT]
NEWER_FORMAT = "entry format of a newer version"


def built_previous_release():
    """Returns a folder with the binary and the Python package of the previous release, which are built once."""
    commit = Path(__file__).with_name("previous-release").read_text().strip()
    target = ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "previous"
    folder, source = target / commit, target / "source"
    if not (folder / "bin/folkmoot").exists():
        archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE)
        assert archive.returncode == 0, "previous release not found: fetch the history"
        source.mkdir(parents=True, exist_ok=True)
        subprocess.run(["tar", "xm"], cwd=source, input=archive.stdout, check=True)
        build = "cargo build --locked --package folkmoot --package folkmoot-python --target-dir ../target"
        subprocess.run(build.split(), cwd=source, check=True)

        shutil.copytree(source / "sdk-python/python", folder, dirs_exist_ok=True)
        shutil.copy(target / "target/debug/lib_native.so", folder / "folkmoot/_native.abi3.so")
        (folder / "bin").mkdir(exist_ok=True)
        shutil.copy(target / "target/debug/folkmoot", folder / "bin")
        shutil.rmtree(source)
    return folder


@pytest.fixture
def previous():
    """Returns the binary of the previous release: that of FOLKMOOT_PREVIOUS, or one that is built once."""
    given = os.environ.get("FOLKMOOT_PREVIOUS")
    return os.path.abspath(given) if given else built_previous_release() / "bin/folkmoot"


@contextlib.contextmanager
def repeating(*steps: Callable[[], object]) -> Iterator[None]:
    """Repeats each step on a thread of its own. Raises its error at the end."""
    done = threading.Event()

    def repeat(step):
        while not done.wait(0.002):
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        tasks = [pool.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            done.set()
            for task in tasks:
                task.result()


class Writer:
    """Puts new keys through the members in turn, and records the acknowledged ones with their revisions."""

    def __init__(self, members):
        self.members, self.numbers, self.written = members, itertools.count(), []

    def __call__(self):
        number = next(self.numbers)
        member, key = self.members[number % len(self.members)], f"load/{number}"
        with contextlib.suppress(OSError):
            self.written.append((key, member.put(key, "v" * 256)))

    def advance(self, count):
        goal = len(self.written) + count
        until(lambda: len(self.written) >= goal)


def version(member, program=FOLKMOOT):
    return json.loads(member.run("endpoint", "status", "-w", "json", program=program))[0]["Status"]["version"]


def hash_at(member, revision):
    return member.call("maintenance/hashkv", revision=revision)["hash"]


def test_only_the_tools_of_folkmoot_show_the_real_version(site):
    member, real = site.member().start(), json.loads(site.run("version", "-w", "json"))["version"]
    assert version(member) == real and f" {real} " in member.run("inspect")
    (site.folder / "etcdctl").symlink_to(FOLKMOOT)
    assert version(member, site.folder / "etcdctl") == member.call("maintenance/status")["version"] == "3.7.0"


@pytest.mark.parametrize("copies", [4, pytest.param(40, marks=pytest.mark.nightly)])
def test_a_copy_of_a_live_directory_is_correct_or_refused(site, copies):
    member, opened = site.member().start(), 0
    writer = Writer([member])
    with repeating(writer, writer):
        for number in range(copies):
            writer.advance(50)
            copy, (_, acknowledged) = site.member(), writer.written[-1]
            # A defragmentation replaces the files of the database, so `cp` may miss some.
            with repeating(lambda: number % 2 and member.call("maintenance/defragment")):
                subprocess.run(["cp", "-r", member.data_dir, copy.data_dir], stderr=subprocess.DEVNULL)
            if copy.launch().comes_up():
                revision = int(copy.call("kv/range", key=b64("a"))["header"]["revision"])
                until(lambda: writer.written[-1][1] >= revision)
                assert revision >= acknowledged and hash_at(copy, revision) == hash_at(member, revision)
                opened += 1
                copy.kill()
            else:
                reason = copy.log.read_text().splitlines()[-1]
                assert copy.wait() == 1 and str(copy.data_dir) in reason, reason
            shutil.rmtree(copy.data_dir)
    print(f"{opened} of {copies} copies opened")
    # Under load, all copies may be refused.
    copy = site.member()
    subprocess.run(["cp", "-r", member.data_dir, copy.data_dir], check=True)
    assert copy.start().keys() == member.keys()


def upgrade_state(member):
    return json.loads(member.run("upgrade", "status", "-w", "json"))["state"]


def restart_as(member, program):
    member.stop()
    member.program = program
    return member.launch()


def test_a_new_format_waits_for_the_operator(site):
    first, second, third = members = start_all(site.cluster())
    assert "Nothing to finalize" in first.run("upgrade", "finalize")

    for member in first, second:
        restart_as(member, NEXT_RELEASE).ready()
    assert upgrade_state(first) == "mixed"
    assert "members=m3" in first.run("upgrade", "finalize", fails=True)

    restart_as(third, NEXT_RELEASE).ready()
    assert upgrade_state(first) == "ready"
    until(lambda: "folkmoot upgrade finalize" in first.run("inspect"))
    assert b"folkmoot_upgrade_unfinalized 1" in first.request("/metrics")

    assert "Upgrade finalized" in first.run("upgrade", "finalize")
    third.put("after", "finalize")
    assert not restart_as(third, FOLKMOOT).comes_up()
    assert NEWER_FORMAT in third.latest_log()
    restart_as(third, NEXT_RELEASE).ready()
    assert {upgrade_state(member) for member in members} == {"finalized"}


def test_a_new_cluster_starts_finalized(site):
    members = start_all(site.cluster(program=NEXT_RELEASE))
    until(lambda: upgrade_state(members[0]) == "finalized")


def test_a_cluster_that_was_bootstrapped_with_two_releases_waits_for_the_operator(site):
    first, _, older = members = site.cluster(program=NEXT_RELEASE)
    older.program = FOLKMOOT
    start_all(members)
    until(lambda: first.run("inspect"))
    restart_as(older, NEXT_RELEASE).ready()

    # Members report their formats at the start of a term, so an initial member that then leads would switch at once.
    endpoints = ",".join(member.endpoint for member in members)
    for leader in older, first:
        leader_id = int(leader.call("maintenance/status")["header"]["member_id"])
        site.run("--endpoints", endpoints, "move-leader", f"{leader_id:x}")
    for member in members:
        member.put("after", "election")
    assert upgrade_state(first) == "ready"


def test_the_previous_release_restores_only_backups_from_before_the_finalization(site):
    url = f"file://{site.folder}/backups"
    member = site.member(flags=["--backup-to", url, "--backup-changes-interval=1s"]).start()
    restart_as(member, NEXT_RELEASE).ready()

    def restorable_revision():
        [history] = json.loads(site.run("backup", "list", url, "-w", "json"))["histories"]
        return history["restorable"][-1]["last"]["revision"]

    def restore_with_previous_release(name, fails):
        member.run("snapshot", "save", name)
        revision = member.put(name, "in a change file")
        until(lambda: restorable_revision() >= revision)
        return [
            site.run("snapshot", "restore", source, *site.member().identity(), fails=fails) for source in (name, url)
        ]

    member.run("backup", "now")
    restore_with_previous_release("before.db", fails=False)
    member.run("upgrade", "finalize")
    assert all(NEWER_FORMAT in error for error in restore_with_previous_release("after.db", fails=True))


@pytest.mark.nightly
@pytest.mark.parametrize("direction", ["from-previous", "to-next"])
def test_a_rolling_upgrade_and_rollback_under_load_lose_nothing(site, request, direction):
    previous = request.getfixturevalue("previous") if direction == "from-previous" else FOLKMOOT
    upgraded = FOLKMOOT if direction == "from-previous" else NEXT_RELEASE
    members = [member.launch() for member in site.cluster(program=previous)]
    old = [version(member.ready()) for member in members][0]
    versions = {previous: old, FOLKMOOT: json.loads(site.run("version", "-w", "json"))["version"]}
    client = ["--endpoints", ",".join(member.endpoint for member in members), "--command-timeout=60s"]
    events, lock = site.folder / "events", site.folder / "lock"
    watcher = site.spawn(previous, *client, "watch", "load/", "--prefix", "--rev=1", log=events)
    holder = site.spawn(previous, *client, "lock", "lock", log=lock)
    until(lock.read_text)
    writer, reads, programs = Writer(members), itertools.count(), itertools.cycle(versions)

    def read():
        key, _ = writer.written[-1]
        assert key in site.run(*client, "get", key, program=next(programs)).split()
        next(reads)

    def switch(member, program):
        member.stop()
        writer.advance(300)
        member.program = program
        assert version(member.start()) == versions[previous if program is previous else FOLKMOOT]
        # Both builds must lead followers of the other one.
        site.run(*client, "move-leader", f"{int(member.call('maintenance/status')['header']['member_id']):x}")
        writer.advance(1000)

    with repeating(writer, writer, writer):
        writer.advance(1000)
        with repeating(read):
            for count, program in ((2, upgraded), (2, previous), (3, upgraded), (3, previous), (3, upgraded)):
                for member in members[:count]:
                    switch(member, program)
            site.run(*client, "upgrade", "finalize")
            assert upgrade_state(members[0]) == "finalized"
            writer.advance(1000)

    revision = members[0].put("load/end", "")
    for member in members:
        stored = {kv["key"]: int(kv["mod_revision"]) for kv in member.keys(keys_only=True)}
        assert all(stored.get(b64(key)) == at for key, at in writer.written)
        assert hash_at(member, revision) == hash_at(members[0], revision)
    assert stored.pop(b64(lock.read_text().split()[0])) and holder.poll() is None and watcher.poll() is None
    until(lambda: "load/end" in events.read_text())
    watched = [b64(line) for line in events.read_text().splitlines() if line.startswith("load/")]
    assert watched == sorted(stored, key=stored.get)
    assert not members[0].call("maintenance/alarm").get("alarms")
    print(f"{len(writer.written)} acknowledged writes, {next(reads)} reads, {len(watched)} events")


@pytest.mark.nightly
def test_the_previous_sdk_shares_recipes_with_this_one_through_an_upgrade(site):
    release = built_previous_release()
    members = start_all(site.cluster(program=release / "bin/folkmoot"))
    endpoints = ",".join(member.endpoint for member in members)
    (site.folder / "schema.json").write_text('{"properties": {"password": {"writeOnly": true}}}')
    recipient = site.run("config", "keygen", "shared.key").split()[0]
    site.env["FOLKMOOT_AGE_KEY_FILE"] = "shared.key"
    for name in "previous", "current":
        members[0].run("config", "schema", "set", name, "schema.json")
        members[0].run("config", "recipients", "set", name, recipient)

    program = [os.environ["SDK_PYTHON"], Path(__file__).with_name("sdk_peer.py"), endpoints]
    logs = [site.folder / "previous.log", site.folder / "current.log"]
    peers = [
        site.spawn(*program, "previous", "current", log=logs[0], env={"PYTHONPATH": str(release)}),
        site.spawn(*program, "current", "previous", log=logs[1]),
    ]
    until(lambda: all("ready" in log.read_text() for log in logs))

    def counter():
        return site.run("--endpoints", endpoints, "get", "counter", "--print-value-only").strip()

    for member in members:
        restart_as(member, FOLKMOOT).ready()
        length = len(counter())
        until(lambda: set(counter()[length:]) == {"p", "c"})
    members[0].put("stop", "")
    assert [peer.wait(HANG_SECONDS) for peer in peers] == [0, 0], [log.read_text() for log in logs]

    # Two holders would overwrite each other's letter. An ambiguous write may add one that isn't counted.
    for letter, log in zip("pc", logs, strict=True):
        text = log.read_text()
        assert 0 <= counter().count(letter) - int(text.split("counted ")[1]) <= text.count("error:")
