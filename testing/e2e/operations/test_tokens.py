"""API tokens: each has its own roles and end, is stored only as a hash, and can be revoked alone."""

import json
import time

from harness import b64, until
from issuer import ROOT_LOGIN, log_in, login_refusal, open_watch, refusal, start


def test_a_token_works_until_it_is_revoked_or_ends(site):
    members = start(site, count=3, flags=["--audit-log=/dev/stdout"])
    member = members[0]

    def command(*words, **options):
        return member.run(ROOT_LOGIN, "token", *words, **options)

    def create(name, *flags):
        return command("create", name, "--role=shop", *flags).splitlines()[0]

    def listed():
        return {token["name"]: token for token in json.loads(command("list", "-w=json"))["tokens"]}

    brief = create("brief", "--expires-in=1s")
    secret = create("pipeline")
    other = create("other")
    assert "has this name" in command("create", "pipeline", "--role=root", fails=True)
    assert "role=absent" in command("create", "half", "--role=shop", "--role=absent", fails=True)
    assert secret not in command("revoke", secret, fails=True)
    assert {name: token["last_used_ms"] for name, token in listed().items()} == dict.fromkeys(
        ["brief", "other", "pipeline"]
    )

    assert login_refusal(member, "", name=secret)
    assert "incomplete" in login_refusal(member, secret[:-1], "token")
    login = log_in(members[1], secret, "token")
    members[2].put("shop/a", "v", token=login)
    assert "token:pipeline" in member.run(ROOT_LOGIN, "history", "shop/a")
    assert "permission denied" in refusal(member, "kv/put", login, key=b64("other/a"))
    assert 'user="token:pipeline"' in member.run(f"--user=token:{secret}", "config", "set", "a", "b", "c", fails=True)
    assert "unknown or revoked" in login_refusal(member, other.replace("other", "pipeline"), "token")
    until(lambda: listed()["pipeline"]["last_used_ms"])

    watches = [open_watch(each, login) for each in members]
    started = time.monotonic()
    command("revoke", "pipeline")
    assert all(b"has ended" in watch.readline() for watch in watches)
    print(f"the watches on all members ended after {time.monotonic() - started:.3f} s")

    # A new token of the same name revives neither the old secret nor its logins.
    create("pipeline")
    assert "unknown or revoked" in login_refusal(member, secret, "token")
    assert all("invalid auth token" in refusal(each, "kv/range", login, key=b64("shop/a")) for each in members)
    assert not login_refusal(member, other, "token")
    until(lambda: listed()["brief"]["state"] == "expired")
    assert "has expired" in login_refusal(member, brief, "token")

    for each in members:
        each.kill()
    files = [path.read_bytes() for path in site.folder.rglob("*") if path.is_file()]
    assert any(b"token:pipeline" in content for content in files)
    assert not any(secret.encode() in content for content in files)
