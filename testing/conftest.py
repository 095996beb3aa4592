"""Makes the Python harness available to the pytest suites in the folders below."""

import os
import sys
from pathlib import Path

import pytest

sys.path.append(str(Path(__file__).resolve().parent / "harness/python"))
from harness import Site


@pytest.fixture
def site(tmp_path):
    """A site for one test. Its processes inherit only PATH, so that the user's credentials for S3 reach no member."""
    with Site(tmp_path, env={"PATH": os.environ["PATH"]}) as site:
        yield site
