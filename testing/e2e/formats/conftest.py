"""A member and a client of the Python SDK."""

import folkmoot.sync
import pytest


@pytest.fixture
def member(site):
    return site.member().start()


@pytest.fixture
def client(member):
    with folkmoot.sync.Client(member.endpoint) as client:
        yield client
