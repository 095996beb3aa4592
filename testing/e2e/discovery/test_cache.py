"""The bytes that an agent writes for its cache."""

import json
import re
from pathlib import Path

import pytest
from harness import b64
from stage import Stage, until

TRANSACTION_KEYS = 100
SINGLE_CHANGES = 30


def put(stage, numbers, port):
    """Returns the revision of the last change."""

    def request(number):
        value = json.dumps({"Addr": f"10.0.0.1:{port}"})
        return {"requestPut": {"key": b64(f"services/default/s{number // 10}/{number}"), "value": b64(value)}}

    for start in range(0, len(numbers), TRANSACTION_KEYS):
        requests = [request(number) for number in numbers[start : start + TRANSACTION_KEYS]]
        response = stage.store.call("kv/txn", success=requests)
    return int(response["header"]["revision"])


def written_once_saved(stage, revision):
    """Waits until the cache has this revision, and returns the bytes that the agent has written so far."""

    def is_saved(path):
        with path.open("rb") as file:
            # The nodes have a file of their own, which is written sooner.
            if b'"name":"s0"' not in file.read(300):
                return False
            file.seek(max(0, path.stat().st_size - 300))
            position = re.search(rb'"index":(\d+),"names_index"', file.read())
        return position and int(position[1]) >= revision

    until(lambda: any(map(is_saved, stage.folder.glob("agent.folkmoot/views*/*.jsonl"))))
    return int(re.search(r"wchar: (\d+)", Path(f"/proc/{stage.agent.pid}/io").read_text())[1])


def bytes_for_a_change(folder, count):
    """Returns the cost of a single change, and the average over enough changes to replace the file several times."""
    folder.mkdir()
    with Stage(folder) as stage:
        revision = put(stage, range(count), 80)
        stage.start_agent("--max-memory-bytes=2GiB")
        at_start = written_once_saved(stage, revision)
        for number in range(SINGLE_CHANGES):
            after_singles = written_once_saved(stage, put(stage, [number], 81))

        ports = range(82, 86)
        tenth = count // 10
        for port in ports:
            for start in range(0, count, tenth):
                at_end = written_once_saved(stage, put(stage, range(start, start + tenth), port))
        return (after_singles - at_start) // SINGLE_CHANGES, (at_end - after_singles) // (count * len(ports))


@pytest.mark.nightly
def test_the_bytes_for_a_change_do_not_grow_with_the_registry(tmp_path):
    small = bytes_for_a_change(tmp_path / "small", 1_000)
    large = bytes_for_a_change(tmp_path / "large", 100_000)
    print(f"bytes for a change (single, average): {small} at 1,000 instances, {large} at 100,000")
    assert all(at_large <= 2 * at_small for at_small, at_large in zip(small, large))
