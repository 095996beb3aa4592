"""Writes to a store, records the acknowledgements, and compares them with the keys that members serve."""

from __future__ import annotations

import hashlib
import math
import random
import threading
from collections.abc import Sequence
from dataclasses import dataclass

from harness import Failure, Member, b64, until

_SLOTS = 32
_RETRY_SECONDS = 0.05


class LostWrite(Failure):
    """A write was acknowledged, and is missing or different after a cut."""


@dataclass
class _Write:
    """One transaction: a receipt that is never overwritten, and a value in one of a few slots.

    The receipt holds the digest of the value. A compaction frees the older values, so the store stays small.
    """

    slot: str
    digest: str
    revision: int | None = None
    """The revision, once a member has acknowledged the write or has served it."""


class Ledger:
    """All writes that were sent to one store. Keys and values are in base64, as the gateway has them."""

    def __init__(self, seed: int) -> None:
        self.revision = 0
        """The highest revision that was acknowledged."""
        self.acknowledged = 0
        """The number of acknowledged writes."""
        self._chance = random.Random(seed)
        self._writes: dict[str, _Write] = {}
        self._lock = threading.Lock()

    def write(self, member: Member, value_bytes_max: int) -> bool:
        """Sends a new write, and returns whether it was acknowledged. If not, it may still take effect."""
        with self._lock:
            value = b64(self._chance.randbytes(self._chance.randint(1, value_bytes_max)))
            receipt = b64(f"receipt/{len(self._writes):06}")
            write = _Write(slot=b64(f"slot/{self._chance.randrange(_SLOTS)}"), digest=_digest(value))
            self._writes[receipt] = write

        puts = [{"key": receipt, "value": write.digest}, {"key": write.slot, "value": value}]
        try:
            response = member.call("kv/txn", success=[{"request_put": put} for put in puts])
        except OSError:
            return False

        with self._lock:
            write.revision = int(response["header"]["revision"])
            self.revision = max(self.revision, write.revision)
            self.acknowledged += 1
        return True

    def write_many(self, member: Member, count: int, value_bytes_max: int) -> None:
        """Writes until `count` writes are acknowledged, each in a log entry of its own."""
        for _ in range(count):
            until(lambda: self.write(member, value_bytes_max))

    def check(self, members: Sequence[Member]) -> int:
        """Checks that each member has all acknowledged writes, and that all agree. Returns the checked revision."""
        # A write whose call has failed may still be committed, so all members are read at one revision.
        header = until(lambda: members[0].call("kv/range", key=b64("any")))["header"]
        revision = int(header["revision"])
        if revision < self.revision:
            raise LostWrite(f"revision went back acknowledged={self.revision} found={revision}")

        states = [_keys_at(member, revision) for member in members]
        for member, state in zip(members, states):
            self._check_keys(member, {key["key"]: key for key in state})
        if any(state != states[0] for state in states):
            raise Failure(f"members serve different keys revision={revision}")

        # The hash covers the history, too. It differs until each member has finished the last compaction.
        try:
            until(
                lambda: len({member.call("maintenance/hashkv", revision=revision)["hash"] for member in members}) == 1
            )
        except Failure as timeout:
            raise Failure(f"members do not agree on the hash revision={revision}: {timeout}") from None
        return revision

    def _check_keys(self, member: Member, keys: dict[str, dict[str, str]]) -> None:
        newest_in_slot: dict[str, _Write] = {}
        for receipt, write in self._writes.items():
            key = keys.pop(receipt, None)
            if key is None and write.revision is None:
                continue
            if key is None:
                raise LostWrite(f"write is missing member={member.name} revision={write.revision}")

            # A write that a client has read must stay, even if it was never acknowledged.
            write.revision = write.revision or int(key["mod_revision"])
            if int(key["mod_revision"]) != write.revision or key["value"] != write.digest:
                raise LostWrite(f"write has changed member={member.name} expected={write} found={key}")
            if write.revision >= newest_in_slot.get(write.slot, write).revision:
                newest_in_slot[write.slot] = write

        expected = {slot: (write.revision, write.digest) for slot, write in newest_in_slot.items()}
        found = {slot: (int(key["mod_revision"]), _digest(key["value"])) for slot, key in keys.items()}
        if found != expected:
            differences = found.items() ^ expected.items()
            raise LostWrite(f"values do not match their receipts member={member.name} differences={differences}")


class Writers:
    """One thread for each entry of `members`. They write until the ledger has `last_write` acknowledged writes."""

    def __init__(
        self,
        ledger: Ledger,
        members: Sequence[Member],
        value_bytes_max: int,
        pause_seconds: float = 0,
        last_write: float = math.inf,
    ) -> None:
        self._stopped = threading.Event()

        def write_until_stopped(member: Member) -> None:
            while not self._stopped.is_set() and ledger.acknowledged < last_write:
                is_acknowledged = ledger.write(member, value_bytes_max)
                self._stopped.wait(pause_seconds if is_acknowledged else _RETRY_SECONDS)

        self._threads = [threading.Thread(target=write_until_stopped, args=[member], daemon=True) for member in members]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Sends no further writes. The pending ones can still be acknowledged."""
        self._stopped.set()

    def join(self) -> None:
        """Waits for the pending writes, whose calls have a timeout."""
        for thread in self._threads:
            thread.join()


def _keys_at(member: Member, revision: int) -> list[dict[str, str]]:
    # The list makes an empty store a true result.
    return until(lambda: [member.keys(revision=revision)])[0]


def _digest(value: str) -> str:
    return b64(hashlib.sha256(value.encode()).digest())
