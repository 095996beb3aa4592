"""Runs the FastAPI service at the top of the project's README."""

import json
import os
import re
import sys

import pytest
from deployment import connect

from harness import HOST, ROOT, until


def admit(member):
    """Enables authentication, and returns the variables of the service and the flags of its operator."""
    printed = member.run("service", "add", "users", "--environment=prod")
    for command in ["user add root:secret", "user grant-role root root", "auth enable"]:
        member.run(*command.split())
    return dict(re.findall(r"(?m)^(FOLKMOOT_\w+)=(.*)$", printed)), ["--user=root:secret", "--environment=prod"]


@pytest.mark.parametrize(("store", "is_admitted"), [("folkmoot", False), ("folkmoot", True), ("etcd", False)])
def test_the_example_registers_follows_its_configuration_and_runs_its_job(site, store, is_admitted):
    [program] = re.findall(r"```python\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)
    (site.folder / "main.py").write_text(program)
    member = (site.member(os.environ["ETCD"]) if store == "etcd" else site.dev()).start()
    port = site.port()
    variables, flags = admit(member) if is_admitted else ({"FOLKMOOT_ENDPOINTS": member.endpoint}, [])

    def limits():
        with connect(f"{HOST}:{port}") as connection:
            connection.request("GET", "/limits")
            return json.load(connection.getresponse())

    command = [sys.executable, "-m", "uvicorn", "main:app", "--port", port]
    site.spawn(*command, log=site.folder / "server.log", env=variables)
    assert until(limits) == {"rps": 100}

    member.run(*flags, "config", "set", "users", "rps", "250")
    until(lambda: limits() == {"rps": 250})
    until(lambda: "42" in member.run(*flags, "get", "apps/users/cursor"))
    assert f"{HOST}:{port}" in member.run(*flags, "registry", "list", "users")
    assert "permi" not in (site.folder / "server.log").read_text()
