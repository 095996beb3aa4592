"""Scenarios: a few cuts in one phase of one cluster, each followed by a start and a check."""

from __future__ import annotations

import abc
import contextlib
import enum
import json
import os
import random
import shutil
import subprocess
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from aim import Aim, Target
from disk import Disk
from ledger import Ledger, LostWrite, Writers

from harness import Failure, Member, Site, b64, start_all, until

# The disks stall this long before a cut. A member that acknowledges without its disk does so meanwhile.
_STALL_SECONDS = 0.03
_SMALL_VALUE_BYTES = 4 << 10
_LARGE_VALUE_BYTES = 64 << 10
_WRITERS = 4
# Writes beside a phase must not take the processor from it.
_BACKGROUND_PAUSE_SECONDS = 0.2
_FIRST_WRITES = 32
_WRITES_BEFORE_PHASE = 4
_SOURCE_WRITES = 48
_BACKED_UP_CHANGES = 16

_TORN_LOG = "dropped an incomplete write at the end of the log"
_OPENED = "opened the data directory"
_REFUSED_AS_INTERRUPTED = "its restore was interrupted"


class Scope(enum.Enum):
    """The members that lose their power."""

    ALONE = "alone"
    ONE = "1 of 3"
    ALL = "3 of 3"


@dataclass(frozen=True)
class Phase:
    """An activity that cuts interrupt."""

    name: str
    scenario: type[Scenario]
    files: str = ""
    """A regular expression for the paths that the activity writes."""
    first_line: str = ""
    """The log line with which the activity begins, if it has one."""
    last_line: str = ""
    """The log line with which the activity ends, if it has one."""
    writes: int = 0
    """The number of writes that cause the activity."""
    value_bytes_max: int = _SMALL_VALUE_BYTES
    flags: Sequence[str] = ()
    scopes: Sequence[Scope] = tuple(Scope)


@dataclass(frozen=True)
class Plan:
    """The inputs of a scenario."""

    seed: int
    phase: Phase
    scope: Scope
    engine: str
    cuts: int
    flags: Sequence[str] = ()

    def __str__(self) -> str:
        return f"seed={self.seed} phase={self.phase.name} scope={self.scope.value!r} engine={self.engine}"


@dataclass
class Cut:
    """A cut, and the state that it has left."""

    call: str | None
    """The system call of the phase that waited for the disk. None if the cut was outside the phase."""
    torn_logs: int = 0
    """The number of members that then dropped an incomplete frame from their log."""
    outcomes: list[str] = field(default_factory=list)
    """The state of each interrupted restore or import."""


class Scenario(abc.ABC):
    """A cluster with one disk for each member. Each subclass causes one kind of phase."""

    def __init__(self, plan: Plan, site: Site, outer_namespace: int, etcd: str) -> None:
        self.plan = plan
        self.phase = plan.phase
        self.site = site
        self.etcd = etcd
        self.chance = random.Random(plan.seed)
        self.ledger = Ledger(plan.seed)
        self.cuts: list[Cut] = []
        """The cuts that have passed their checks."""
        self._aim = Aim(self.chance)
        self._writers = Writers(self.ledger, members=[], value_bytes_max=0)

        flags = [f"--storage-engine={plan.engine}", *plan.phase.flags, *plan.flags]
        self.members = site.cluster(1 if plan.scope is Scope.ALONE else 3, flags=flags)
        self.disks: dict[Member, Disk] = {}
        for member in self.members:
            disk = Disk(site.folder / member.name, outer_namespace, self.chance)
            site.callback(disk.power_off)
            member.data_dir = disk.folder / "data"
            self.disks[member] = disk

    def run(self) -> None:
        """Performs all cuts. Raises `Failure` at the first one that breaks a promise."""
        try:
            for disk in self.disks.values():
                disk.power_on()
            self.prepare()
            for _ in range(self.plan.cuts):
                self._cut_and_check()
        finally:
            # A process cannot die while it waits for a held request.
            self._writers.stop()
            for disk in self.disks.values():
                disk.cut()

    def _cut_and_check(self) -> None:
        victim = self.chance.choice(self.members)
        victims = self.members if self.plan.scope is Scope.ALL else [victim]
        target = self.begin(victim, victims)
        self._aim.advance(target)
        cut = self._cut_power(target, victims)

        self.recover(victims, cut)
        for member in self.members:
            if not member.is_running():
                member.launch()
        for member in self.members:
            member.ready()
        cut.torn_logs = sum(_TORN_LOG in member.latest_log() for member in victims)

        self._writers.join()
        self.check()
        self.cuts.append(cut)

    def _cut_power(self, target: Target, victims: Sequence[Member]) -> Cut:
        """Stalls the disks, kills their users, and only then cuts. So every acknowledgement precedes the cut."""
        disks = [self.disks[member] for member in victims]
        for disk in disks:
            if disk is not target.disk:
                disk.hold_next()
        time.sleep(_STALL_SECONDS)
        call = target.blocked_call() if target.has_begun() else None

        self._writers.stop()
        processes = list(self.processes(victims))
        for process in processes:
            process.kill()
        for disk in disks:
            disk.cut()
        for process in processes:
            process.wait()

        cut = Cut(call=None if target.has_ended() else call)
        with (self.site.folder / "cuts.log").open("a") as log:
            survivors = {disk.folder.name: disk.survivors.value for disk in disks}
            print(f"target={target.disk.folder.name} call={cut.call!r} survivors={survivors}", file=log)

        for disk in disks:
            disk.power_off()
            disk.keep_copy()
            disk.power_on()
        return cut

    def write_in_background(self, members: Sequence[Member]) -> None:
        """Writes slowly through `members` until the next cut."""
        self._writers = Writers(self.ledger, members, self.phase.value_bytes_max, _BACKGROUND_PAUSE_SECONDS)

    @abc.abstractmethod
    def prepare(self) -> None:
        """Runs once, before the first phase."""

    @abc.abstractmethod
    def begin(self, victim: Member, victims: Sequence[Member]) -> Target:
        """Makes the disk of `victim` hold requests, and causes the phase."""

    @abc.abstractmethod
    def processes(self, victims: Sequence[Member]) -> Iterable[subprocess.Popen[str]]:
        """Returns the processes that end with the cut."""

    @abc.abstractmethod
    def recover(self, victims: Sequence[Member], cut: Cut) -> None:
        """Examines the disks after a cut, before the members start."""

    @abc.abstractmethod
    def check(self) -> None:
        """Checks the members after their start."""


class Serving(Scenario):
    """The base of the phases of a server."""

    def prepare(self) -> None:
        start_all(self.members)
        self.ledger.write_many(self.members[0], _FIRST_WRITES, self.phase.value_bytes_max)

    def processes(self, victims: Sequence[Member]) -> Iterable[subprocess.Popen[str]]:
        return [member.process for member in victims]

    def make_indispensable(self, victim: Member) -> list[Member]:
        """If only `victim` will be cut, kills another member: each quorum then has `victim`. Returns those to write to.

        Otherwise only `victim` gets writes, so that the others do not run ahead of its slowed disk.
        """
        if self.plan.scope is not Scope.ONE:
            return [victim]
        self.chance.choice([member for member in self.members if member is not victim]).kill()
        return [member for member in self.members if member.is_running()]

    def logged_target(self, victim: Member) -> Target:
        """Returns the phase between two lines of the log of `victim`."""
        return Target(
            victim.process,
            self.disks[victim],
            self.phase.files,
            has_begun=lambda: self.phase.first_line in victim.latest_log(),
            has_ended=lambda: self.phase.last_line in victim.latest_log(),
        )

    def owed_by_one(self) -> int:
        """Returns the revision that the disk must have if one member of three is cut."""
        return self.ledger.revision

    def recover(self, victims: Sequence[Member], cut: Cut) -> None:
        # After a start, the other members would repair a loss. So the disks are read first.
        if self.plan.scope is Scope.ALONE:
            return
        owed = self.owed_by_one() if self.plan.scope is Scope.ONE else self.ledger.revision
        revisions = {member.name: self._revision_on_disk(member) for member in victims}
        complete_disks = sum(revision >= owed for revision in revisions.values())
        if complete_disks <= len(victims) // 2:
            raise LostWrite(f"write is not on a quorum of disks acknowledged={owed} revisions={revisions}")

    def _revision_on_disk(self, member: Member) -> int:
        """Returns the revision at the end of a stopped member's log. Changes nothing on its disk."""
        backup = self.site.folder / f"{member.name}.backup"
        self.site.run("snapshot", "save", backup, "--data-dir", member.data_dir)
        return json.loads(self.site.run("snapshot", "status", backup, "-w", "json"))["revision"]

    def check(self) -> None:
        revision = self.ledger.check(self.members)
        # The compaction bounds the store. After a timeout, the next one makes up for it.
        with contextlib.suppress(OSError):
            self.members[0].call("kv/compaction", revision=revision)


class Writing(Serving):
    """Phases that a number of writes causes."""

    def begin(self, victim: Member, victims: Sequence[Member]) -> Target:
        entrances = self.make_indispensable(victim)
        self.ledger.write_many(victim, _WRITES_BEFORE_PHASE, self.phase.value_bytes_max)

        end_of_phase = self.ledger.acknowledged + self.phase.writes
        # The control waits for no disk. Without this bound, a flush could turn its lost writes into a refused start.
        last_write = end_of_phase + self.phase.writes
        self.disks[victim].hold_next()
        writers = entrances * (_WRITERS // len(entrances))
        self._writers = Writers(self.ledger, writers, self.phase.value_bytes_max, last_write=last_write)
        return Target(
            victim.process,
            self.disks[victim],
            self.phase.files,
            has_begun=lambda: True,
            has_ended=lambda: self.ledger.acknowledged >= end_of_phase,
        )


class Defragmenting(Serving):
    """`defrag`, beside writes."""

    def begin(self, victim: Member, victims: Sequence[Member]) -> Target:
        entrances = self.make_indispensable(victim)
        self.ledger.write_many(victim, _WRITES_BEFORE_PHASE, self.phase.value_bytes_max)

        self.disks[victim].hold_next()
        command = [self.site.folkmoot, "defrag", "--command-timeout=10m", "--endpoints"]
        log = self.site.folder / "defrag.log"
        self._clients = [self.site.spawn(*command, member.endpoint, log=log) for member in victims]
        self.write_in_background(entrances)
        return self.logged_target(victim)

    def processes(self, victims: Sequence[Member]) -> Iterable[subprocess.Popen[str]]:
        return [*super().processes(victims), *self._clients]


class Returning(Serving):
    """A member starts after a kill, and catches up with the writes that it has missed, while the others serve."""

    def begin(self, victim: Member, victims: Sequence[Member]) -> Target:
        # A member acknowledges only the writes that are in its own log.
        self.ledger.write_many(victim, _WRITES_BEFORE_PHASE, _LARGE_VALUE_BYTES)
        self._owed = self.ledger.revision
        victim.kill()
        others = [member for member in self.members if member is not victim]
        if self.phase.writes:
            # A leader that has sent a snapshot keeps its log for a while, and would need no other one.
            for member in others:
                member.kill()
            start_all(others)
            self.ledger.write_many(others[0], self.phase.writes, self.phase.value_bytes_max)

        self.disks[victim].hold_next()
        victim.launch()
        self.write_in_background(others[:1])
        return self.logged_target(victim)

    def owed_by_one(self) -> int:
        return self._owed


class Creating(Scenario):
    """The base of the commands that create a member from a source outside the disks."""

    @abc.abstractmethod
    def make_source(self) -> list[object]:
        """Fills a store through the ledger, and returns the command that creates a member with its data."""

    def prepare(self) -> None:
        self._command = [*self.make_source(), f"--storage-engine={self.plan.engine}"]
        self._runs: dict[Member, subprocess.Popen[str]] = {}

    def begin(self, victim: Member, victims: Sequence[Member]) -> Target:
        for member in self.members:
            member.kill()
            self._erase(member)
            if member not in victims:
                self.site.run(*self._command, *member.identity())

        self.disks[victim].hold_next()
        for member in victims:
            self._runs[member] = self.site.spawn(self.site.folkmoot, *self._command, *member.identity(), log=member.log)
        run = self._runs[victim]
        return Target(
            run, self.disks[victim], self.phase.files, has_begun=lambda: True, has_ended=lambda: run.poll() == 0
        )

    def _erase(self, member: Member) -> None:
        if member.data_dir.exists():
            shutil.rmtree(member.data_dir)
        # Otherwise the cut could bring the previous member back.
        folder = os.open(self.disks[member].folder, os.O_RDONLY)
        os.fsync(folder)
        os.close(folder)

    def processes(self, victims: Sequence[Member]) -> Iterable[subprocess.Popen[str]]:
        return [self._runs[member] for member in victims]

    def recover(self, victims: Sequence[Member], cut: Cut) -> None:
        for member in victims:
            cut.outcomes.append(self._recover_member(member))

    def _recover_member(self, member: Member) -> str:
        """Repeats the command if the documentation requires that, and returns the state that the cut has left."""
        status = self._runs[member].returncode
        if status > 0:
            raise Failure(f"command failed before the cut member={member.name} status={status}")

        # Before its first sync, a command has left no trace, and a start would be that of a new cluster.
        has_trace = any(path.is_file() and path.stat().st_size for path in member.data_dir.rglob("*"))
        if status == 0 and not has_trace:
            raise LostWrite(f"command reported success, but its directory is empty member={member.name}")
        if not has_trace:
            self.site.run(*self._command, *member.identity())
            return "not begun"

        # A member that opens its directory must have all data, which `check` verifies.
        if member.launch().comes_up(lambda: _OPENED in member.latest_log()):
            # Beside a running peer, the next member would refuse its directory for another reason.
            member.kill()
            return "succeeded" if status == 0 else "complete"
        if status == 0 or _REFUSED_AS_INTERRUPTED not in member.latest_log():
            raise Failure(f"member refuses to start member={member.name} command-status={status}\n{member.log_tail()}")
        self.site.run(*self._command, *member.identity())
        return "refused"

    def check(self) -> None:
        # The hash needs a revision above the compacted one. This write also shows that the new cluster commits.
        until(lambda: self.members[0].put("scratch", "value"))
        until(lambda: self.members[0].call("kv/deleterange", key=b64("scratch")))
        self.ledger.check(self.members)


class Restoring(Creating):
    """`snapshot restore` from a file."""

    def make_source(self) -> list[object]:
        source = self.site.member(name="source").start()
        self.ledger.write_many(source, _SOURCE_WRITES, _LARGE_VALUE_BYTES)
        source.run("snapshot", "save", "source.db")
        source.kill()
        return ["snapshot", "restore", "source.db"]


class RestoringBackups(Creating):
    """`snapshot restore` from a scheduled backup and its change files."""

    def make_source(self) -> list[object]:
        url = (self.site.folder / "backups").as_uri()
        source = self.site.member(name="source").start(f"--backup-to={url}", "--backup-changes-interval=1s")
        self.ledger.write_many(source, _SOURCE_WRITES, _LARGE_VALUE_BYTES)
        source.run("backup", "now")
        self.ledger.write_many(source, _BACKED_UP_CHANGES, _LARGE_VALUE_BYTES)

        def has_all_changes() -> bool:
            time.sleep(_BACKGROUND_PAUSE_SECONDS)
            (history,) = json.loads(self.site.run("backup", "list", url, "-w", "json"))["histories"]
            return any(change["revision"] >= self.ledger.revision for change in history["changes"])

        until(has_all_changes)
        source.kill()
        return ["snapshot", "restore", url]


class Importing(Creating):
    """`import` from a snapshot of etcd, or from its data directory."""

    def make_source(self) -> list[object]:
        source = self.site.member(self.etcd, name="source").start()
        self.ledger.write_many(source, _SOURCE_WRITES, _LARGE_VALUE_BYTES)
        source.run("snapshot", "save", "source.db")
        source.stop()
        return ["import", self.chance.choice(["source.db", source.data_dir])]


_ENGINE_FILES = r"member/db(\.\d+)?(/|$)"
_SNAPSHOT_RECEIVED = "received and saved database snapshot"
# With this flag, a leader keeps 32 log entries for a member that lags.
_SHORT_LOG = ["--snapshot-catchup-entries=2"]
_BEYOND_SHORT_LOG = 48
_CLUSTERS = [Scope.ONE, Scope.ALL]

WRITES = Phase("writes", Writing, files=r"\.wal$", writes=40)
PHASES = [
    WRITES,
    # The writes of these two phases fill about 3 MiB: three segments, and more than one flush and one purge.
    Phase("segments", Writing, files=r"/wal$|\.spare$|/log-mark$", writes=96, value_bytes_max=_LARGE_VALUE_BYTES),
    Phase("flush", Writing, files=_ENGINE_FILES, writes=96, value_bytes_max=_LARGE_VALUE_BYTES),
    Phase(
        "defrag",
        Defragmenting,
        files=_ENGINE_FILES,
        first_line="starting defragment",
        last_line="finished defragment",
        value_bytes_max=_LARGE_VALUE_BYTES,
    ),
    Phase("start", Returning, last_line="ready to serve client requests"),
    Phase(
        "receive-snapshot",
        Returning,
        files=r"scratch\.snapshots/",
        last_line=_SNAPSHOT_RECEIVED,
        writes=_BEYOND_SHORT_LOG,
        flags=_SHORT_LOG,
        scopes=_CLUSTERS,
    ),
    Phase(
        "install-snapshot",
        Returning,
        files=r"member(/tmp|/db\.|/engine|$)",
        first_line=_SNAPSHOT_RECEIVED,
        last_line="applied snapshot",
        writes=_BEYOND_SHORT_LOG,
        flags=_SHORT_LOG,
        scopes=_CLUSTERS,
    ),
    Phase("restore", Restoring),
    Phase("restore-backups", RestoringBackups),
    Phase("import", Importing),
]
