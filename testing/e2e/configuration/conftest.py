"""Provides the fixture `stage`. Templates read the registry, so these tests share their setup with discovery."""

import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).resolve().parents[1] / "discovery"))
from stage import Stage


@pytest.fixture
def stage(request, tmp_path):
    """A running store. The parameter is `folkmoot` or `etcd`."""
    with Stage(tmp_path, getattr(request, "param", "folkmoot")) as stage:
        yield stage
        stage.print_logs()
