"""The harness reports failures with their cause, and leaves no process behind."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from harness import HANG_SECONDS, ErrorResponse, Failure, start_all

# Starts a process with a child, which both hold the FIFO open, and then waits to be killed.
OWNER = """
import signal, sys
from pathlib import Path
from harness import Site

site = Site(Path(sys.argv[1]))
site.spawn("sh", "-c", "sleep 600 & echo started; wait", log=site.folder / "fifo")
signal.pause()
"""


def test_a_member_returns_on_its_ports_with_its_data(site):
    first, second, _ = start_all(site.cluster())
    first.put("key", "value")
    first.kill()
    with pytest.raises(ConnectionError):
        first.keys()

    assert first.start().keys() == second.keys() != []
    with pytest.raises(ErrorResponse, match="lease not found"):
        first.put("key", "value", lease=7)


def test_a_paused_member_can_be_stopped(site):
    member = site.member().start()
    member.pause()
    assert "(stopped)" in Path(f"/proc/{member.process.pid}/status").read_text()
    assert member.stop() == -signal.SIGTERM


def test_an_early_exit_is_reported_with_the_log(site):
    with pytest.raises(Failure, match="(?s)exited unexpectedly.*no-such-flag"):
        site.member().start("--no-such-flag")


def test_no_port_is_reserved_twice(site):
    count = 500
    assert len({site.port() for _ in range(count)}) == count


def test_processes_and_their_children_end_when_their_owner_is_killed(tmp_path):
    os.mkfifo(tmp_path / "fifo")
    owner = subprocess.Popen([sys.executable, "-c", OWNER, tmp_path], cwd=Path(__file__).parent)
    with open(tmp_path / "fifo") as fifo:
        first_line = fifo.readline()
        owner.kill()
        owner.wait()

        # The FIFO ends when its last writer has.
        has_ended = select.select([fifo], [], [], HANG_SECONDS)[0]
        assert first_line == "started\n" and has_ended and fifo.read() == ""
