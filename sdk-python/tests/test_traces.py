"""Traces, and the log of an outage."""

from __future__ import annotations

import os
import sys
from pathlib import Path
from subprocess import run

import pytest

from folkmoot.sync import Client

from .conftest import PATIENCE, eventually_sync
from .testd import Store


def test_c_16_the_spans_of_the_client_and_of_a_member_form_one_trace() -> None:
    # Instrumenting cannot be undone, and members take the delay of their exports from the environment.
    cases = Path(__file__).with_name("traces_cases.py")
    environment = {**os.environ, "OTEL_BSP_SCHEDULE_DELAY": "50"}
    run([sys.executable, "-m", "pytest", "-qx", cases], env=environment, timeout=3 * PATIENCE, check=True)


def test_c_15_an_outage_logs_its_start_its_end_and_the_lost_lock(
    own_server: Store, caplog: pytest.LogCaptureFixture
) -> None:
    with Client(own_server.endpoint) as client:
        client.lock("locks/import", ttl=5).detach()
        own_server.kill()
        eventually_sync("the loss", lambda: 'lock lost name="locks/import"' in caplog.text)
        own_server.start()
        eventually_sync("the end", lambda: "store available again duration=" in caplog.text)

    assert caplog.text.count("store unavailable, retrying error=") == 1
    assert "will retry" not in caplog.text
    assert "lease=" not in caplog.text
