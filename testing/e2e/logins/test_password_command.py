"""Runs the guide's password command against an imitation of the token service of GitHub Actions."""

import json
import re
import time
from pathlib import Path

import pytest
from harness import HANG_SECONDS, until
from issuer import ROOT_LOGIN, Issuer, log_in, start

GUIDE = Path(__file__).parents[3] / "docs/guides/logins.md"
TOKEN_SECONDS = 4


class TokenService(Issuer):
    issued = 0
    token_seconds = TOKEN_SECONDS
    is_down = False

    def response(self, path):
        if not path.startswith("/token?api-version=2.0&audience="):
            return super().response(path)
        if self.is_down:
            return b"{}"
        self.issued += 1
        return json.dumps({"value": self.token(exp=int(time.time()) + self.token_seconds)}).encode()


def command_of_guide():
    folded = re.search(r"FOLKMOOT_PASSWORD_COMMAND: >-\n(.*?)\n +steps:", GUIDE.read_text(), re.DOTALL)[1]
    return " ".join(folded.split())


@pytest.mark.parametrize("tokens", [5, pytest.param(30, marks=pytest.mark.nightly)])
def test_c_19_a_pipeline_keeps_its_lock_over_several_tokens(site, tokens):
    service = TokenService(site)
    [member] = start(site, service.settings())
    member.run(ROOT_LOGIN, "role", "permit", "shop", "--lock=deploy")
    log_in(member, service.token())
    variables = {
        "ACTIONS_ID_TOKEN_REQUEST_URL": f"{service.url}/token?api-version=2.0",
        "FOLKMOOT_ENDPOINTS": member.endpoint,
        "FOLKMOOT_USER": service.name,
        "FOLKMOOT_PASSWORD_COMMAND": command_of_guide(),
    }
    job = f"until [ -e finish ]; do sleep 0.1; done; '{site.folkmoot}' put shop/version 42"
    log = site.folder / "lock.log"
    lock = site.spawn(site.folkmoot, "lock", "--ttl=12", "deploy", "--", "sh", "-c", job, log=log, env=variables)

    def holder():
        return member.run(ROOT_LOGIN, "get", "deploy/", "--prefix", "--keys-only").strip()

    first_holder = until(holder)
    service.is_down = True
    until(lambda: "the password command failed" in log.read_text())
    service.is_down = False
    until(lambda: service.issued >= tokens or lock.poll() is not None, HANG_SECONDS + tokens * TOKEN_SECONDS)
    assert holder() == first_holder, log.read_text()

    (site.folder / "finish").touch()
    assert lock.wait(HANG_SECONDS) == 0, log.read_text()
    assert not holder()
    assert "logged in again" in log.read_text()


@pytest.mark.nightly
def test_c_19_a_command_may_be_slower_than_the_ttl(site):
    service = TokenService(site)
    service.token_seconds = 20
    [member] = start(site, service.settings())
    member.run(ROOT_LOGIN, "role", "permit", "shop", "--lock=deploy")
    login = ["--user", service.name, "--password-command", f"sleep 6; {command_of_guide()}"]
    variables = {"ACTIONS_ID_TOKEN_REQUEST_URL": f"{service.url}/token?api-version=2.0"}

    member.run(*login, "lock", "--ttl=5", "deploy", "sleep", "45", env=variables)
