#!/usr/bin/env python3
"""Simulates operator errors on a whole cluster, and then follows the advice that the members print.

A seed chooses the origin of three members, the volumes that are empty or from another origin, the order of the starts,
and the flags. No member may serve less than the acknowledged data, and no copy of that data may be destroyed. Empty
members may serve an empty cluster only if none of their initial members has data, and there are no backups.

A slow machine can hide a violation, because each observation has a time limit. No timeout counts as a violation.
"""

import argparse
import base64
import collections
import contextlib
import http.client
import json
import os
import queue
import random
import re
import shlex
import shutil
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../../harness/python"))
from harness import ROOT, Failure, Site, b64, exit_on_signals, start_all, until

TIMING = ["--heartbeat-interval=40", "--election-timeout=400"]
# The strict check would delay each change of members by five seconds.
FLAGS = [*TIMING, "--strict-reconfig-check=false", "--max-learners=2"]
TOKEN = "--initial-cluster-token=production"
EXISTING = "--initial-cluster-state=existing"
FORCE = "--force-new-cluster"
ORIGINS = ("new", "grown", "imported", "restored", "forced")
PREFIX = "acknowledged/"
OPENED = "opened the data directory"
WAITING = "member has no data, waiting"
READY = "ready to serve"
PROGRESS = re.compile(f"{OPENED}|{READY}|joining the cluster|restoring|applied snapshot|(added|removed) member")

POLL_SECONDS = 0.1
REQUEST_SECONDS = 1
# Longer than an election and a comparison of the states. Unlike seconds, polls slow down with the machine.
QUIET_POLLS = 25
OBSERVATION_SECONDS_MAX = 20
ROUNDS_OF_ADVICE = 6


class Violation(Exception):
    """A member has served less than the acknowledged data, or a copy of that data is gone."""


@dataclass(frozen=True)
class Origin:
    """The way in which a cluster came to its data."""

    kind: str
    is_finished: bool = True
    """If false, imported or restored members have never run, and a cluster that should grow still has one member."""
    has_token: bool = False

    @property
    def size(self):
        """The number of members with a data directory."""
        return 1 if self.kind in ("grown", "forced") and not self.is_finished else 3

    def __str__(self):
        return self.kind + ("" if self.is_finished else "-unfinished") + ("-token" if self.has_token else "")


@dataclass(frozen=True)
class Mistake:
    """The state of the three volumes, and the way in which their members are started."""

    origin: Origin
    volumes: tuple
    """For each member, the origin of its data, or None."""
    order: tuple = (0, 1, 2)
    is_staggered: bool = True
    """Whether each start waits for the effect of the previous one."""
    states: tuple = ("new", "new", "new")
    flags: tuple = ()
    has_backups: bool = False
    first_lists_only_itself: bool = False
    """Whether the first member still has the `--initial-cluster` from which the cluster grew."""

    def __str__(self):
        starts = [f"m{at + 1}={self.volumes[at] or 'empty'}:{self.states[at]}" for at in self.order]
        switches = [name for name, value in vars(self).items() if value is True]
        return " ".join([f"origin={self.origin}", *starts, *self.flags, *switches])


def generate(seed):
    """Returns the operator error that a seed selects."""
    choice = random.Random(seed)

    def one_in(count):
        return choice.randrange(count) == 0

    has_token = one_in(4)
    origin, other = (Origin(kind, kind == "new" or one_in(2), has_token) for kind in choice.sample(ORIGINS, 2))
    volumes = [origin] * 3
    for at in choice.sample(range(3), choice.choice([1, 2, 2, 2, 3])):
        volumes[at] = other if one_in(5) else None
    if origin.size == 1 and one_in(2):
        volumes[0] = origin
    volumes = [volume if volume and at < volume.size else None for at, volume in enumerate(volumes)]

    states = choice.choices(["new", "existing", "auto"], weights=[3, 1, 2], k=3)
    has_backups = one_in(3) or not any(volumes)
    is_token_wrong = one_in(6)
    flags = {
        TOKEN: has_token != is_token_wrong,
        "--auto-repair=false": not one_in(2),
        "--restore-if-empty": one_in(4) and has_backups,
    }
    return Mistake(
        origin,
        tuple(volumes),
        order=tuple(choice.sample(range(3), 3)),
        is_staggered=not one_in(4),
        states=tuple(states if one_in(4) else states[:1] * 3),
        flags=tuple(flag for flag, is_set in flags.items() if is_set),
        has_backups=has_backups,
        first_lists_only_itself=origin.kind == "grown" and one_in(2),
    )


def call(member, path, **fields):
    """Returns the response of the JSON gateway, or None after an error. A member without a leader would hang."""
    connection = http.client.HTTPConnection(member.endpoint, timeout=REQUEST_SECONDS)
    with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
        connection.request("POST", f"/v3/{path}", json.dumps(fields))
        response = connection.getresponse()
        if response.status == http.client.OK:
            return json.load(response)
    return None


def served(member):
    """Returns the values of a linearizable read, or None if the member does not serve."""
    response = call(member, "kv/range", key=b64(PREFIX), range_end=b64(PREFIX + "~"))
    return response and {base64.b64decode(kv["value"]) for kv in response.get("kvs", [])}


def add_voter(via, member):
    """Adds a member, also if a response is lost."""

    def listed():
        return any(member.peer in one["peerURLs"] for one in via.call("cluster/member/list")["members"])

    until(lambda: listed() or via.call("cluster/member/add", peerURLs=[member.peer]))


def only(members):
    """Returns the flag that lists these members."""
    return "--initial-cluster=" + ",".join(f"{member.name}={member.peer}" for member in members)


class Machines:
    """Three members at fixed addresses, and the files of each origin, which are created once and then copied."""

    def __init__(self, site):
        self.site = site
        self.members = site.cluster()
        self.backups = site.folder / "backups"
        self.backup_flag = f"--backup-to=file://{self.backups}"
        self.acknowledged = {}
        """The values that each origin has acknowledged."""
        self.backed_up = {}
        """The part of them that is in its backups."""

    def clear(self):
        """Kills the members, and removes their data, logs and backups."""
        for member in self.members:
            member.kill()
            member.log.unlink(missing_ok=True)
            shutil.rmtree(member.data_dir, ignore_errors=True)
        shutil.rmtree(self.backups, ignore_errors=True)

    def copy(self, origin, folder):
        """Puts a data directory or the backups of an origin in place. Returns False if the origin has none."""
        saved = self.site.folder / str(origin) / folder.name
        if saved.exists():
            shutil.copytree(saved, folder)
        return saved.exists()

    def prepare(self, origin):
        """Creates the files of an origin, unless they exist."""
        saved = self.site.folder / str(origin)
        if saved.exists():
            return
        self.clear()
        self.acknowledged[origin] = set()
        for member in self.members:
            member.flags = [*FLAGS, *self._token(origin), self.backup_flag]

        create = {
            "new": self._bootstrap,
            "grown": self._grow,
            "imported": self._import,
            "restored": self._restore,
            "forced": self._force,
        }
        create[origin.kind](origin)
        if self.members[0].is_running():
            self._back_up(origin)
            self._write(origin)
        # After a crash the data is in the log, and after a graceful stop in the database.
        self.members[0].stop()
        for member in self.members:
            member.kill()
        # Backups lag, so a restore beside a member with data loses a write.
        for changes in self.backups.glob("*/changes-*"):
            changes.unlink()

        saved.mkdir()
        for folder in [self.backups, *(member.data_dir for member in self.members)]:
            if folder.exists():
                folder.rename(saved / folder.name)

    def _token(self, origin):
        return [TOKEN] if origin.has_token else []

    def _write(self, origin):
        values = self.acknowledged[origin]
        value = f"<write {len(values)} of {origin}>"
        until(lambda: self.members[0].put(PREFIX + value, value))
        values.add(value.encode())
        until(lambda: all(served(member) == values for member in self.members if member.is_running()))

    def _back_up(self, origin):
        def is_saved():
            with contextlib.suppress(Failure):
                return self.members[0].run("backup", "now")

        until(is_saved)
        self.backed_up[origin] = set(self.acknowledged[origin])

    def _bootstrap(self, origin):
        start_all(self.members)
        self._write(origin)

    def _lose(self, members):
        # A survivor dies last. Otherwise the others can elect a leader, and back up an entry that it lacks.
        for member in [*members, *self.members]:
            member.kill()
        for member in members:
            shutil.rmtree(member.data_dir)

    def _add_others(self):
        for count, member in enumerate(self.members[1:], start=2):
            add_voter(self.members[0], member)
            member.start(EXISTING, only(self.members[:count]))

    def _grow(self, origin):
        self.members[0].start(only(self.members[:1]))
        self._write(origin)
        if origin.is_finished:
            self._add_others()

    def _force(self, origin):
        self._bootstrap(origin)
        self._lose(self.members[1:])
        self.members[0].start(FORCE)
        if origin.is_finished:
            self._add_others()

    def _restore(self, origin):
        self._bootstrap(origin)
        self._back_up(origin)
        self._lose(self.members)
        for member in self.members:
            self.site.run("snapshot", "restore", f"file://{self.backups}", *member.identity(), *self._token(origin))
        if origin.is_finished:
            start_all(self.members)

    def _import(self, origin):
        etcd = subprocess.check_output([ROOT / "scripts/setup", "which-etcd", "old"], text=True).strip()
        with Site(env=self.site.env) as old_site:
            # With the same peer URLs and token, etcd has the ids that an empty cluster of Folkmoot would get.
            old = [
                old_site.member(etcd, name=member.name, peer=member.peer, endpoint=member.endpoint)
                for member in self.members
            ]
            # Each member of etcd allocates 128 MB, and two are a quorum.
            start_all(old[:2], only(old), *TIMING, *self._token(origin))
            self._write(origin)

            source = ["import", "--from", old[0].endpoint, "--command-timeout=60s", "--dial-timeout=60s"]
            self.site.run(*source, "--fence")
            for member in self.members:
                self.site.run(*source, "--follow", *member.identity(), *self._token(origin))
        if origin.is_finished:
            start_all(self.members)


class Trial:
    """One mistake on a set of machines."""

    def __init__(self, machines, mistake):
        self.machines = machines
        self.members = machines.members
        self.mistake = mistake
        for origin in filter(None, [mistake.origin, *mistake.volumes]):
            machines.prepare(origin)
        machines.clear()

        self.holders = {}
        """The members that begin with data, and its values."""
        for member, origin, state in zip(self.members, mistake.volumes, mistake.states):
            member.flags = [*FLAGS, *mistake.flags, f"--initial-cluster-state={state}"]
            if mistake.has_backups:
                member.flags.append(machines.backup_flag)
            if origin and machines.copy(origin, member.data_dir):
                self.holders[member] = machines.acknowledged[origin]
        if mistake.first_lists_only_itself:
            self.members[0].flags.append(only(self.members[:1]))

        self.datasets = list(self.holders.values())
        """An empty member may serve any one of these."""
        self.copies = {member.data_dir: values for member, values in self.holders.items()}
        if mistake.has_backups:
            machines.copy(mistake.origin, machines.backups)
        self.full_backups = list(machines.backups.glob("*/full-*"))

        self.may_bootstrap = False
        """Whether an empty member has no way to learn of the data."""
        self.steps = []
        """The advice that was followed."""

    def run(self):
        """Returns the outcome in words. Raises `Violation`."""
        self.start()
        serving = self.observe()
        for _ in range(ROUNDS_OF_ADVICE):
            if serving == self.members or not self.follow_advice(serving):
                break
            serving = self.observe()
        self.check_copies()

        if self.may_bootstrap:
            return "data was out of sight"
        if serving == self.members:
            return "all serve after advice" if self.steps else "all serve"
        is_mixed = any(values != self.datasets[0] for values in self.datasets)
        return "some refuse beside other data" if is_mixed else "some refuse"

    def start(self):
        """Starts the members in the generated order."""
        for at in self.mistake.order:
            self.members[at].launch()
            if self.mistake.is_staggered:
                self.settle(self.members[at])

        is_alone = self.mistake.first_lists_only_itself and self.members[0] not in self.holders
        if not self.full_backups:
            bootstraps_alone = is_alone and self.mistake.states[0] != "existing"
            self.may_bootstrap = bootstraps_alone or not self.holders
        elif is_alone or not self.holders:
            self.datasets.append(self.machines.backed_up[self.mistake.origin])

    def settle(self, member):
        """Waits until a member has exited, waits for others, or runs on its directory."""
        until(lambda: not member.is_running() or re.search(f"{OPENED}|{WAITING}", member.latest_log()))
        if member in self.holders:
            peer = http.client.HTTPConnection(member.peer.removeprefix("http://"))
            with contextlib.closing(peer):
                until(lambda: not member.is_running() or peer.connect() is None)

    def observe(self):
        """Checks the members until all that run serve, or none makes progress. Returns those that serve."""
        for member in self.members:
            self.settle(member)
        deadline = time.monotonic() + OBSERVATION_SECONDS_MAX
        polls_at = collections.Counter()
        while True:
            progress = sum(len(PROGRESS.findall(member.latest_log())) for member in self.members)
            polls_at[progress] += 1
            is_over = polls_at[progress] > QUIET_POLLS or time.monotonic() > deadline

            serving = [member for member in self.members if self.serves(member)]
            # Members with different data serve until they have compared their states.
            is_agreed = serving and all(served(one) == served(serving[0]) for one in serving[1:])
            running = [member for member in self.members if member.is_running()]
            if not running or (is_agreed and serving == running) or is_over:
                return serving
            time.sleep(POLL_SECONDS)

    def serves(self, member):
        """Returns whether a member serves. Raises `Violation` if it serves too little."""
        log = member.latest_log()
        if "panicked" in log:
            raise Violation(f"{member.name} panicked")
        values = served(member) if READY in log else None
        if values is None:
            return False

        if member in self.holders:
            is_enough = values >= self.holders[member]
        else:
            is_enough = self.may_bootstrap or any(values >= dataset for dataset in self.datasets)
        if not is_enough:
            raise Violation(f"{member.name} serves less than the acknowledged data: {sorted(values)}")
        # Clients write to any cluster that they reach, which makes a wrong one harder to stop.
        call(member, "kv/put", key=b64("later"))
        return True

    def follow_advice(self, serving):
        """Follows the advice of the first member that has any, to the letter. Returns whether one had."""
        rules = [
            ("disarm its CORRUPT alarm", self.disarm),
            ("folkmoot backup restore", self.restore),
            ("data-dir used by this member must be removed", self.empty),
            ("move this data directory away", self.rejoin),
            ("folkmoot member add", self.replace),
            ("add this one to it first", self.replace),
            (FORCE, self.force),
            ("", self.restart),
        ]
        for text, action in rules:
            for member in self.members:
                step = f"{member.name}: {action.__name__}"
                lines = [line for line in member.latest_log().splitlines() if text in line]
                if lines and member not in serving and step not in self.steps and action(member, lines[-1], serving):
                    self.steps.append(step)
                    return True
        return False

    # Each action gets the member, its line of advice and the members that serve. It returns whether it was possible.

    def command(self, *words):
        """Runs a command, which may be refused. Returns whether it succeeded."""
        try:
            self.machines.site.run(*words)
        except Failure as failure:
            if "panicked" in str(failure):
                raise Violation(str(failure)) from None
            return False
        return True

    def disarm(self, member, _line, serving):
        return self.command("alarm", "disarm", "--endpoints", [*serving, member][0].endpoint)

    def restore(self, _member, line, _serving):
        # The advice applies only if no member has data.
        if self.holders or any(step.endswith("restore") for step in self.steps):
            return False
        _, *words = shlex.split(json.loads(line)["restore"])
        return self.command(*words)

    def empty(self, member, line, _serving):
        member.kill()
        if self.holders.pop(member, None) and "keep a copy" in line:
            kept = member.data_dir.with_suffix(".kept")
            shutil.rmtree(kept, ignore_errors=True)
            shutil.copytree(member.data_dir, kept)
            self.copies[kept] = self.copies.pop(member.data_dir)
        shutil.rmtree(member.data_dir)
        return member.launch()

    def rejoin(self, member, _line, _serving):
        member.kill()
        shutil.rmtree(member.data_dir)
        return member.launch(EXISTING, only(self.members))

    def replace(self, member, line, serving):
        if not serving or member.is_running():
            return False
        if removal := re.search(r"folkmoot member remove ([0-9a-f]+)", line):
            self.command("member", "remove", removal[1], "--endpoints", serving[0].endpoint)
        added = call(serving[0], "cluster/member/add", peerURLs=[member.peer])
        if not added:
            return False

        urls = [url for one in added["members"] for url in one["peerURLs"]]
        return member.launch(EXISTING, only(one for one in self.members if one.peer in urls))

    def force(self, _member, _line, serving):
        survivors = [holder for holder in self.holders if FORCE not in holder.flags]
        if serving or not survivors:
            return False
        survivors[0].stop()
        survivors[0].flags.append(FORCE)
        return survivors[0].launch()

    def restart(self, member, _line, _serving):
        """Restarts a member that has exited, as a supervisor does."""
        return not member.is_running() and member.launch()

    def check_copies(self):
        """Kills the members, and checks that each copy of the data can still be read."""
        for member in self.members:
            member.kill()
        for path in self.full_backups:
            if not path.exists():
                raise Violation(f"a backup was removed: {path.name}")

        snapshot = self.machines.site.folder / "snapshot"
        for folder, values in self.copies.items():
            snapshot.unlink(missing_ok=True)
            is_saved = self.command("snapshot", "save", snapshot, "--data-dir", folder)
            # A state that a repair has set aside does not count, because a full disk would have prevented that.
            if not is_saved or not all(value in snapshot.read_bytes() for value in values):
                raise Violation(f"the copy of {folder.name} was destroyed")


def try_seed(machines, seed, logs):
    """Runs one mistake, prints a line about it, and returns its outcome."""
    mistake = generate(seed)
    trial = None
    problem = ""
    try:
        trial = Trial(machines, mistake)
        outcome = trial.run()
    except (Violation, Failure) as error:
        outcome = "VIOLATION" if isinstance(error, Violation) else "ERROR"
        problem = f"\n    {error}"
    print(f"seed {seed}: {outcome}: {mistake} advice={trial.steps if trial else []}{problem}", flush=True)

    for member in machines.members:
        member.kill()
        if logs and member.log.exists():
            logs.mkdir(parents=True, exist_ok=True)
            shutil.copy(member.log, logs / f"{seed}-{member.log.name}")
    return outcome


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folkmoot", help="binary under test")
    parser.add_argument("seeds", type=int, nargs="*", help="run only these seeds")
    parser.add_argument("--start", type=int, default=1, help="first seed (default: 1)")
    parser.add_argument("--count", type=int, default=500, help="number of cases (default: 500)")
    parser.add_argument("--jobs", type=int, default=8, help="clusters that run at once (default: 8)")
    parser.add_argument("--logs", type=Path, metavar="DIR", help="keep the logs of the members in this folder")
    options = parser.parse_args()
    seeds = options.seeds or range(options.start, options.start + options.count)
    exit_on_signals()

    idle = queue.SimpleQueue()

    def work(seed):
        machines = idle.get()
        try:
            return try_seed(machines, seed, options.logs)
        finally:
            idle.put(machines)

    with contextlib.ExitStack() as stack:
        for _ in range(options.jobs):
            site = Site(folkmoot=options.folkmoot, env={"PATH": os.environ["PATH"]})
            idle.put(Machines(stack.enter_context(site)))
        pool = ThreadPoolExecutor(options.jobs)
        stack.callback(pool.shutdown, cancel_futures=True)
        outcomes = collections.Counter(pool.map(work, seeds))

    print(f"{len(seeds)} cases:", ", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common()))
    return int("VIOLATION" in outcomes or "ERROR" in outcomes)


if __name__ == "__main__":
    sys.exit(main())
