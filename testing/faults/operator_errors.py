#!/usr/bin/env python3
"""Simulates operator errors in a data directory, one at a time, and starts the member after each.

For each engine, history and kind of stop, each entry is removed, emptied, renamed, copied, added or rolled back. The
member must serve every acknowledged write and keep the operator's copies, or refuse with every file unchanged.
"""

import argparse
import collections
import random
import shutil
import signal
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
from harness import Member, Site, b64, exit_on_signals, form_cluster

FLAGS = ["--heartbeat-interval=10", "--election-timeout=2500", "--strict-reconfig-check=false"]


class RecordedMember(Member):
    """One member, its acknowledged writes, and copies of its directory at earlier stops."""

    def __init__(self, site, name, engine):
        self.home = site.folder / name
        self.home.mkdir()
        super().__init__(site, site.folkmoot, name=name, flags=FLAGS, data_dir=self.home / "data")
        self.engine = engine
        self.written = {}
        self.revision = 0
        self.copies = []

    def identity(self):
        return [*super().identity(), "--storage-engine", self.engine]

    def read(self):
        """Returns the revision and the keys that the member serves."""
        response = self.call("kv/range", key=b64("k"), range_end=b64("l"))
        return int(response["header"]["revision"]), {kv["key"]: kv["value"] for kv in response.get("kvs", [])}

    def serve(self, *flags):
        """Starts the member, and writes some keys."""
        self.launch(*flags).ready(self.read)
        self.write()

    def write(self):
        for _ in range(3):
            key, value = b64(f"k{len(self.written)}"), b64(f"after {len(self.copies)} copies")
            self.revision = int(self.call("kv/put", key=key, value=value)["header"]["revision"])
            self.written[key] = value

    def keep_copy(self, how=signal.SIGTERM):
        if how == signal.SIGKILL:
            self.kill()
        else:
            self.stop()
        self.copies.append(self.home / f"copy{len(self.copies)}")
        mirror(self.data_dir, self.copies[-1])


def new(member):
    member.serve()


def restarted(member):
    for how in signal.SIGKILL, signal.SIGTERM:
        member.serve()
        member.keep_copy(how)
    member.serve()


def long_running(member):
    """Writes enough for the log to be purged."""
    restarted(member)
    for _ in range(140):
        header = member.call("kv/put", key=b64("ballast"), value=b64("x" * 2**20))["header"]
        member.call("kv/compaction", revision=header["revision"])
    member.write()


def restored(member):
    """Restores with the same flags, so that the predecessor's files have the same ids."""
    member.serve()
    member.run("snapshot", "save", member.home / "backup")
    saved = dict(member.written)
    for _ in range(2):
        member.keep_copy()
        shutil.rmtree(member.data_dir)
        member.run("snapshot", "restore", member.home / "backup", *member.identity())
        member.written = dict(saved)
        member.keep_copy()
        member.serve()


def converted(member):
    engine, member.engine = member.engine, "btree" if member.engine == "memory" else "memory"
    member.serve()
    member.keep_copy()
    member.engine = engine
    member.run("convert", "--data-dir", member.data_dir, "--storage-engine", engine)
    member.keep_copy()
    member.serve()


def after_snapshot(member):
    """Joins another member, which sends a snapshot and is then removed."""
    first = RecordedMember(member.site, "first", member.engine)
    first.serve()
    added = first.call("cluster/member/add", peerURLs=[member.peer])
    form_cluster([first, member])
    member.written = first.written
    member.serve("--initial-cluster-state=existing")
    if member.call("maintenance/status")["leader"] != added["member"]["ID"]:
        first.call("maintenance/transfer-leadership", targetID=added["member"]["ID"])
    member.write()
    member.call("cluster/member/remove", ID=added["header"]["member_id"])
    member.write()
    first.kill()
    member.keep_copy(signal.SIGKILL)
    form_cluster([member])
    member.serve()


HISTORIES = {one.__name__: one for one in (new, restarted, long_running, restored, converted, after_snapshot)}


def listing(root):
    """Returns each entry below `root`, and for a file its size and the time of its last write."""
    paths = sorted(root.rglob("*"))
    return {p.relative_to(root): None if p.is_dir() else (p.stat().st_size, p.stat().st_mtime_ns) for p in paths}


def remove(path):
    shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)


def copy(source, target):
    remove(target)
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copytree(source, target) if source.is_dir() else shutil.copy2(source, target)


def empty(path):
    is_dir = path.is_dir()
    remove(path)
    path.mkdir() if is_dir else path.touch()


def mirror(source, target):
    """Makes `target` equal to `source`, except for temporary files: one of them reserves much disk space."""
    wanted = {path: state for path, state in listing(source).items() if "tmp" not in path.parent.parts}
    found = listing(target)
    for path, _ in found.items() - wanted.items():
        remove(target / path)
    for path, state in wanted.items() - found.items():
        copy(source / path, target / path) if state else (target / path).mkdir(parents=True, exist_ok=True)


def mistakes(root, current, older):
    """Yields each mistake as a function, its arguments, and whether the last of them must survive the start."""
    for entry, state in listing(current).items():
        path = root / entry
        yield remove, [path], False
        yield empty, [path], False
        # RocksDB rotates its text logs and dumps of settings by the start of their names. They hold no data.
        is_kept = not entry.name.startswith(("LOG", "OPTIONS"))
        for suffix in ".bak", ".1", ".new":
            yield shutil.move, [path, Path(f"{path}{suffix}")], is_kept and suffix != ".new"
        yield copy, [path, Path(f"{path}.7")], is_kept
        if not state:
            yield Path.touch, [path / "backup.db"], True
    for source in older:
        # Nothing can detect that a lone member was put back as a whole.
        for entry in sorted(listing(source).keys() - {Path("member")}):
            yield copy, [source / entry, root / entry], False


def outcome(member, kept):
    before = listing(member.data_dir)
    served = member.read() if member.launch().comes_up(member.read) else None
    status = member.kill()
    after = listing(member.data_dir)
    if served is None:
        if status != 1 or "panicked" in member.latest_log():
            return "CRASHED"
        return "refused" if after == before else "CHANGED FILES AND REFUSED"
    if served != (member.revision, member.written):
        return "LOST WRITES"
    copies = {path: state for path, state in before.items() if kept and (member.data_dir / path).is_relative_to(kept)}
    return "served" if copies.items() <= after.items() else "DELETED A COPY"


def run_case(member, how, is_chosen):
    member.keep_copy(how)
    *older, current = member.copies
    assert outcome(member, None) == "served", member.latest_log()
    for mistake, paths, must_survive in mistakes(member.data_dir, current, older):
        text = " ".join([mistake.__name__, *(str(path.relative_to(member.home)) for path in paths)])
        if is_chosen(text):
            mirror(current, member.data_dir)
            mistake(*paths)
            yield text, outcome(member, must_survive and paths[-1])


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--engines", nargs="+", default=["rocksdb", "btree", "memory"])
    parser.add_argument("--histories", nargs="+", default=list(HISTORIES), choices=HISTORIES)
    parser.add_argument("--one-in", type=int, default=1, metavar="N", help="try a fixed sample of the cases")
    options = parser.parse_args()
    exit_on_signals()
    counts = collections.Counter()
    for engine in options.engines:
        for history in options.histories:
            for how in signal.SIGTERM, signal.SIGKILL:
                case = f"{engine} {history} {how.name}"

                def is_chosen(mistake, case=case):
                    # The numbers in the names of RocksDB's files differ from run to run.
                    kind = "".join(letter for letter in mistake if not letter.isdigit())
                    return random.Random(case + kind).randrange(options.one_in) == 0

                with Site(folkmoot=options.binary) as site:
                    member = RecordedMember(site, "member", engine)
                    HISTORIES[history](member)
                    for mistake, result in run_case(member, how, is_chosen):
                        counts[result] += 1
                        if result.isupper():
                            print(f"{result}: {case}: {mistake}\n  {member.latest_log()[-300:]}", flush=True)
    print(f"{counts.total()} cases:", ", ".join(f"{count} {result}" for result, count in counts.items()))
    sys.exit(any(result.isupper() for result in counts))


if __name__ == "__main__":
    main()
