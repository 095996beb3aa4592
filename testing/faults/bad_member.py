"""Breaks the disk or the data of one member of three under traffic, and checks that the trouble stays with it.

Each seed starts a cluster of its own. SDK clients write through all members, and plain clients ask each member about
keys that never change. A member that exits is started again, as systemd would do, but nobody repairs it. Killing and
pausing a member are among the faults, to show the gap of an ordinary failover in the same run.

The suite `bad-member` runs this as root, in a mount namespace of its own.
"""

import argparse
import contextlib
import itertools
import logging
import random
import statistics
import subprocess
import sys
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import folkmoot.sync

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
from harness import FOLKMOOT, Failure, Site, b64, exit_on_signals, start_all, until

LOSE_ROWS = Path(FOLKMOOT).parent / "examples/lose_rows"
DISK_SIZE = "512M"
ENGINES = ["rocksdb", "rocksdb", "btree"]
# The only setting apart from the engine. By default, the first scrub would begin after a minute.
SCRUB_SOON = "--scrub-interval=2s"

# Each client chooses a member at random, so all three have one in most seeds.
WRITERS = 8
WRITE_PAUSE_SECONDS = 0.1
# A fault lasts until each writer has had this many writes acknowledged.
WRITES_PER_FAULT = 40
QUERY_PAUSE_SECONDS = 0.1
RESTART_PAUSE_SECONDS = 0.5
FIXED_KEYS = 40
FIXED_VALUE_BYTES = 2000
LOCK_KEY = "fixed/held-lock"
FLIPPED_BYTES = 4

LOST = "acknowledged writes lost"
WRONG = "wrong answers after the damage was found"
STUCK = "faults that stopped a writer or needed an operator"
BYSTANDERS = "healthy members that exited or reported damage"
FAILURES = [LOST, WRONG, STUCK, BYSTANDERS]
# Nothing can prevent these. They show that the checker notices a wrong answer.
EARLY = "wrong answers before the damage was found"
REPAIRS = "repairs"


def run(*words, check=True):
    subprocess.run([str(word) for word in words], check=check, capture_output=True)


def has_found_damage(member):
    return "found damaged data" in member.log.read_text()


def is_leader(member):
    status = member.call("maintenance/status")
    return status.get("leader") == status["header"]["member_id"]


class Disk:
    """An ext4 file system in an image file."""

    def __init__(self, site):
        self.image = site.folder / "disk.img"
        self.folder = site.folder / "disk"
        self.folder.mkdir()
        run("mkfs.ext4", "-b4096", "-m0", self.image, DISK_SIZE)
        self.mount()
        site.callback(run, "umount", "--lazy", self.folder)

    def mount(self):
        run("mount", "-o", "loop,errors=remount-ro", self.image, self.folder)


class Scenario:
    """A cluster, its clients and its service manager."""

    def __init__(self, site, generator, engine):
        self.random = generator
        self.disk = Disk(site)
        self.members = site.cluster(flags=[SCRUB_SOON, "--storage-engine", engine])
        self.victim = self.members[0]
        self.victim.data_dir = self.disk.folder / "data"
        self.details = []
        self.counts = Counter()
        self.fixed = {}
        self.acknowledged = {}
        self.write_times = [[] for _ in range(WRITERS)]
        self.threads = []
        self.finished = threading.Event()
        self.supervision = threading.Lock()

    def start(self, victim_leads):
        start_all(self.members)
        for key in [LOCK_KEY, *(f"fixed/{number}" for number in range(FIXED_KEYS))]:
            value = self.random.randbytes(FIXED_VALUE_BYTES)
            self.victim.put(key, value)
            self.fixed[b64(key)] = b64(value)

        # This moves the keys into the engine's files, and out of its caches.
        self.victim.stop()
        self.victim.start()
        until(lambda: self.make_leader(self.victim if victim_leads else self.members[1]))

        self.repeat(RESTART_PAUSE_SECONDS, self.restart_if_exited)
        for writer in range(WRITERS):
            client = folkmoot.sync.Client([member.endpoint for member in self.members])
            self.repeat(WRITE_PAUSE_SECONDS, self.write, client, writer)
        self.wait_for_writes(self.random.randint(1, WRITES_PER_FAULT // 2))

    def make_leader(self, member):
        member_id = member.call("maintenance/status")["header"]["member_id"]
        for leader in filter(is_leader, self.members):
            leader.call("maintenance/transfer-leadership", targetID=member_id)
        return is_leader(member)

    def repeat(self, interval_seconds, function, *arguments):
        def loop():
            while not self.finished.wait(interval_seconds):
                with contextlib.suppress(OSError, folkmoot.FolkmootError):
                    function(*arguments)

        thread = threading.Thread(target=loop, daemon=True)
        thread.start()
        self.threads.append(thread)

    def restart_if_exited(self):
        with self.supervision:
            if not self.victim.is_running():
                self.victim.launch()

    @contextlib.contextmanager
    def stopped_victim(self):
        with self.supervision:
            stop = self.random.choice([self.victim.stop, self.victim.kill])
            self.details.append(stop.__name__)
            stop()
            yield
            self.victim.launch()

    def write(self, client, writer):
        key = f"written/{writer}/{time.monotonic_ns()}"
        client.put(key, key)
        self.acknowledged[b64(key)] = b64(key)
        self.write_times[writer].append(time.monotonic())

    def wait_for_writes(self, count=WRITES_PER_FAULT):
        goals = [len(times) + count for times in self.write_times]
        until(lambda: all(len(times) >= goal for times, goal in zip(self.write_times, goals, strict=True)))

    def start_queries(self):
        for member, question in itertools.product(self.members, [self.has_fixed_keys, self.refuses_held_lock]):
            self.repeat(QUERY_PAUSE_SECONDS, self.ask, member, question)

    def ask(self, member, question):
        may_be_wrong = member is self.victim and not has_found_damage(member)
        if not question(member):
            self.counts[EARLY if may_be_wrong else WRONG] += 1

    def has_fixed_keys(self, member):
        response = member.call("kv/range", key=b64("fixed/"), range_end=b64("fixed0"), serializable=True)
        return values_of(response.get("kvs", [])) == self.fixed

    def refuses_held_lock(self, member):
        is_free = {"key": b64(LOCK_KEY), "target": "CREATE", "create_revision": 0}
        take = {"request_put": {"key": b64("second-holder")}}
        return not member.call("kv/txn", compare=[is_free], success=[take]).get("succeeded")

    def wait_for_recovery(self):
        """Waits until the victim has passed a whole scrub that began after the fault, and all members are ready."""
        offset = len(self.victim.log.read_text())

        def has_passed():
            since_damage = self.victim.log.read_text()[offset:].rpartition("found damaged data")[-1]
            return since_damage.count("finished scrub") >= 2

        until(lambda: has_passed() and all(member.request("/readyz") for member in self.members))

    def count_losses(self):
        assert all(thread.is_alive() for thread in self.threads), "a client has crashed"
        expected = self.fixed | self.acknowledged
        for member in self.members:
            stored = values_of(until(member.keys))
            self.counts[LOST] += len(expected.items() - stored.items())
            self.counts[WRONG] += b64("second-holder") in stored

        self.counts[BYSTANDERS] += sum(not other.is_running() or has_found_damage(other) for other in self.members[1:])
        self.counts[REPAIRS] += self.victim.log.read_text().count("repaired this member")

    def longest_gap(self):
        """Returns the longest time in seconds that one client needed to get a write acknowledged."""
        now = time.monotonic()
        gaps = (end - start for times in self.write_times for start, end in itertools.pairwise([*times, now]))
        return max(gaps) - WRITE_PAUSE_SECONDS


def values_of(kvs):
    return {kv["key"]: kv.get("value") for kv in kvs}


# Each fault begins before its `yield`. After it, the disk works again.


def killed(scenario):
    with scenario.supervision:
        scenario.victim.kill()
        yield


def paused(scenario):
    scenario.victim.pause()
    yield
    scenario.victim.resume()


def full_disk(scenario):
    junk = scenario.disk.folder / "junk"
    run("fallocate", "--length", DISK_SIZE, junk, check=False)
    run("dd", "if=/dev/zero", f"of={junk}", "oflag=append", "conv=notrunc", check=False)
    if scenario.random.choice([True, False]):
        with scenario.stopped_victim():
            pass
    yield
    junk.unlink()


def read_only_disk(scenario):
    """Does what ext4 does after an error. Only mounting it again helps, usually by a reboot."""
    run("mount", "-o", "remount,abort", scenario.disk.folder)
    yield
    with scenario.stopped_victim():
        run("umount", scenario.disk.folder)
        scenario.disk.mount()


def unwritable_files(scenario):
    """Fails all writes, also to open files, and ends without a reboot."""
    run("chattr", "-R", "+i", scenario.disk.folder, check=False)
    yield
    run("chattr", "-R", "-i", scenario.disk.folder, check=False)


def flip_bytes(path, offset):
    with path.open("r+b") as file:
        file.seek(offset)
        flipped = bytes(byte ^ 0xFF for byte in file.read(FLIPPED_BYTES))
        file.seek(offset)
        file.write(flipped)


def truncate(path, offset):
    run("truncate", "--size", offset, path)


def delete(path, _offset):
    path.unlink()


def damage_file(scenario, pattern, damages=(flip_bytes, flip_bytes, truncate, delete)):
    """Damages one file at a byte that isn't zero, because logs and B-trees consist mostly of unused space."""
    paths = sorted(filter(Path.is_file, (scenario.victim.data_dir / "member").glob(pattern)))
    contents = {path: path.read_bytes().rstrip(b"\0") for path in paths if not path.name.startswith(("LOG", "OPTIONS"))}
    # The square root gives small files, such as the manifest, a fair chance.
    [path] = scenario.random.choices(list(contents), [len(content) ** 0.5 for content in contents.values()])
    offset = scenario.random.choice([offset for offset, byte in enumerate(contents[path]) if byte])

    damage = scenario.random.choice(damages)
    scenario.details.append(f"{damage.__name__} {path.name} at {offset}")
    damage(path, offset)


def damaged_open_database(scenario):
    scenario.victim.pause()
    damage_file(scenario, "db*/**/*", [flip_bytes])
    scenario.victim.resume()
    yield
    # Some files are only read at the next start.
    with scenario.stopped_victim():
        pass


def damaged_database(scenario):
    with scenario.stopped_victim():
        damage_file(scenario, "db*/**/*")
    yield


def damaged_log(scenario):
    with scenario.stopped_victim():
        damage_file(scenario, "wal/*.wal")
    yield


def lost_rows(scenario):
    was_leader = is_leader(scenario.victim)
    families = scenario.random.choice([["rev"], ["idx"], ["rev", "idx"]])
    scenario.details += families
    with scenario.stopped_victim():
        run(LOSE_ROWS, scenario.victim.data_dir, LOCK_KEY, *families)

    if was_leader:
        until(lambda: has_found_damage(scenario.victim) or scenario.make_leader(scenario.victim))
    yield


FAILOVERS = [killed, paused]
DISK_FAULTS = [full_disk, read_only_disk, unwritable_files]
DATA_FAULTS = [damaged_open_database, damaged_database, damaged_log, lost_rows]
FAULTS = FAILOVERS + DISK_FAULTS + DATA_FAULTS


def run_seed(seed):
    """Returns the name of the seed's fault, its counts and its longest gap."""
    generator = random.Random(seed)
    # The number of faults is odd, so consecutive seeds try each on a leader and on a follower.
    fault = FAULTS[seed % len(FAULTS)]
    victim_leads = seed % 2 == 0
    engine = generator.choice(ENGINES)
    logging.disable(logging.WARNING)

    with Site() as site:
        scenario = Scenario(site, generator, engine)
        try:
            scenario.start(victim_leads)
            with contextlib.contextmanager(fault)(scenario):
                scenario.start_queries()
                scenario.wait_for_writes()
            scenario.wait_for_recovery()
            scenario.count_losses()
        except Failure as timeout:
            scenario.counts[STUCK] += 1
            scenario.details.append(str(timeout))
        finally:
            scenario.finished.set()

        counts = +scenario.counts
        gap = scenario.longest_gap()
        role = "leader" if victim_leads else "follower"
        lines = [f"seed {seed}: {fault.__name__}, {role}, {engine} {scenario.details}: gap {gap:.2f} s {dict(counts)}"]
        if any(counts[failure] for failure in FAILURES):
            lines += [f"--- {member.name}\n{member.log_tail()}" for member in scenario.members]
        print(*lines, sep="\n", flush=True)
    return fault.__name__, counts, gap


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--start", type=int, default=1, help="the first seed")
    parser.add_argument("--seeds", type=int, default=2 * len(FAULTS), help="the number of seeds")
    parser.add_argument("--jobs", type=int, default=4, help="how many clusters run at a time")
    options = parser.parse_args()
    exit_on_signals()

    total = Counter()
    gaps = defaultdict(list)
    with ProcessPoolExecutor(options.jobs, max_tasks_per_child=1) as pool:
        for fault, counts, gap in pool.map(run_seed, range(options.start, options.start + options.seeds)):
            total += counts
            gaps[fault].append(gap)

    for fault, seconds in gaps.items():
        print(
            f"{fault}: {len(seconds)} runs, median gap {statistics.median(seconds):.2f} s, longest {max(seconds):.2f} s"
        )
    for name in [*FAILURES, EARLY, REPAIRS]:
        print(f"{name}: {total[name]}")
    sys.exit(any(total[failure] for failure in FAILURES))


if __name__ == "__main__":
    main()
