"""Runs the FastAPI service at the top of the project's README."""

import json
import os
import re
import sys

import pytest
from deployment import connect

from harness import HOST, ROOT, until


@pytest.mark.parametrize("store", ["folkmoot", "etcd"])
def test_the_example_registers_follows_its_configuration_and_runs_its_job(site, store):
    [program] = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    (site.folder / "main.py").write_text(program)
    member = (site.member(os.environ["ETCD"]) if store == "etcd" else site.dev()).start()
    port = site.port()

    def limits():
        with connect(f"{HOST}:{port}") as connection:
            connection.request("GET", "/limits")
            return json.load(connection.getresponse())

    command = [sys.executable, "-m", "uvicorn", "main:app", "--port", port]
    site.spawn(*command, log=site.folder / "server.log", env={"FOLKMOOT_ENDPOINTS": member.endpoint})
    assert until(limits) == {"rps": 100}

    member.run("config", "set", "users", "rps", "250")
    until(lambda: limits() == {"rps": 250})
    until(lambda: "42" in member.run("get", "report/cursor"))
    assert f"{HOST}:{port}" in member.run("registry", "list", "users")
