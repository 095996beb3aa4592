"""Saving and restoring a snapshot, beside etcd with its own tools. Each store saves and restores its own format."""

import random
import shutil

from cases import Bench, Times, case, etcd_tool, timed
from folkmoot.sync import Client
from harness import Member
from inputs import put_all

VALUE_BYTES = 5_000
KEYS_PER_MB = 1_000_000 // VALUE_BYTES
TRIES = 3
"""The best of these counts, so that neither side pays for compactions after the filling, or for untouched memory."""


def save(bench: Bench, member: Member, program: object) -> float:
    """Fills the member, and returns the seconds for saving it to a file of its name. Then kills it."""
    values = random.Random(bench.seed)
    keys = (f"keys/{index:08}" for index in range(bench.size * KEYS_PER_MB))
    put_all(member.endpoint, ((key, values.randbytes(VALUE_BYTES)) for key in keys))

    file = bench.site.folder / f"{member.name}.db"
    seconds = []
    for _ in range(TRIES):
        file.unlink(missing_ok=True)
        seconds.append(timed(lambda: member.run("snapshot", "save", file, program=program)))
        assert file.stat().st_size >= bench.size * 1_000_000
    member.kill()
    return min(seconds)


def restore(bench: Bench, source: Member, program: object) -> float:
    """Returns the seconds for making a data directory of the file that `save` has written."""
    member = bench.site.member(source.program)
    seconds = timed(
        lambda: bench.site.run("snapshot", "restore", f"{source.name}.db", *member.identity(), program=program)
    )

    with Client(member.start().endpoint) as client:
        assert client.get_prefix("keys/", limit=1).count == bench.size * KEYS_PER_MB
    member.kill()
    shutil.rmtree(member.data_dir)
    return seconds


@case("Save a snapshot", interface="command line", peer="etcd and etcdctl", size=50, unit="MB")
def saving(bench: Bench) -> Times:
    return Times(save(bench, bench.member, bench.site.folkmoot), save(bench, bench.etcd, etcd_tool("etcdctl")))


@case("Restore a snapshot", interface="command line", peer="etcdutl", size=50, unit="MB")
def restoring(bench: Bench) -> Times:
    saving(bench)
    ours = min(restore(bench, bench.member, bench.site.folkmoot) for _ in range(TRIES))
    theirs = min(restore(bench, bench.etcd, etcd_tool("etcdutl")) for _ in range(TRIES))
    return Times(ours, theirs)
