"""A login in use survives each kind of restart, and one that has ended stays ended."""

import json
import time

import pytest
from harness import until
from issuer import ROOT_LOGIN, SUBJECT, Issuer, Key, log_in, login_refusal, open_watch, start
from member_calls import console, refusal

WHO_AM_I = "folkmoot/logins/whoami"


def works(member, login):
    """Returns whether a member accepts a login. Waits while the call fails for another reason, such as an election."""

    def verdict():
        message = refusal(member, WHO_AM_I, login)
        if not message:
            return "accepted"
        return "refused" if "invalid auth token" in message else None

    return until(verdict) == "accepted"


def launch(*members):
    for member in members:
        member.launch()
    for member in members:
        member.ready(lambda: member.call("auth/status"))


def members_up(member, cookie):
    status, _ = console(member, "cluster/status", {}, cookie)
    return [each["state"] for each in status["members"]].count("up")


def log_in_with_api_token(member, root, name):
    created = member.call("folkmoot/token/create", root, name=name, roles=["shop"], ttl_seconds=3600)
    return log_in(member, created["secret"], "token")


def test_c_7a_logins_survive_restarts_and_snapshots_and_ended_ones_stay_ended(site):
    issuer = Issuer(site)
    members = start(site, issuer.settings(), count=3, flags=["--snapshot-catchup-entries=2"])
    first, second, late = members
    revoked = log_in_with_api_token(late, log_in(late, "secret", "root"), "revoked")
    logged_out = log_in(late, issuer.token(sub=f"{SUBJECT}-gone"))
    late.stop()

    root = log_in(first, "secret", "root")
    live = [root, log_in(first, issuer.token()), log_in_with_api_token(first, root, "kept")]
    _, cookie = console(first, "login", {"user": "root", "password": "secret"})
    first.call("folkmoot/token/revoke", root, name="revoked")
    first.call("folkmoot/logins/logout", logged_out)

    def check(*running):
        for member in running:
            assert all(works(member, login) for login in live)
            assert not any(works(member, login) for login in (revoked, logged_out))
            until(lambda: members_up(member, cookie) == len(running))

    for number in range(40):
        first.put("shop/a", str(number), token=root)
    launch(late)
    assert "received a snapshot" in late.latest_log()
    check(*members)

    for member in members:
        member.stop()
        check(*(other for other in members if other is not member))
        launch(member)

    live.append(log_in(second, "secret", "root"))
    for member in members:
        member.kill()
    launch(*members)
    check(*members)


def test_a_backup_holds_nothing_that_logs_in(site):
    [member] = start(site, Issuer(site).settings())
    root = log_in(member, "secret", "root")
    member.run(ROOT_LOGIN, "snapshot", "save", "backup.db")
    member.kill()

    files = [site.folder / "backup.db", *(path for path in member.data_dir.rglob("*") if path.is_file())]
    assert not any(root.encode() in path.read_bytes() for path in files)

    member.data_dir = site.folder / "restored"
    site.run("snapshot", "restore", "backup.db", *member.identity())
    launch(member)
    assert not works(member, root)


def test_requests_to_one_member_keep_a_login_alive_on_all(site):
    ttl_seconds = 6
    issuer = Issuer(site)
    members = start(site, issuer.settings(), count=3, flags=[f"--auth-token-ttl={ttl_seconds}"])
    streaming = log_in(members[0], issuer.token())
    watch = open_watch(members[0], streaming)
    busy = log_in(members[0], "secret", "root")
    idle = log_in(members[0], "secret", "root")

    expiry = time.monotonic() + ttl_seconds
    until(lambda: not works(members[0], busy) or time.monotonic() > expiry)

    for member in members[1:]:
        assert works(member, busy) and works(member, streaming) and not works(member, idle)
    watch.close()


def test_only_the_withdrawal_of_its_key_ends_a_login_and_its_streams(site):
    issuer = Issuer(site)
    stolen = Key("stolen")
    kept = Key("kept")
    issuer.keys = [stolen, kept]
    members = start(site, issuer.settings(), count=2)
    fetching, other = members
    of_stolen = log_in(other, issuer.token(stolen))
    of_kept = log_in(fetching, issuer.token(kept))
    watch = open_watch(other, of_stolen)
    unknown = issuer.token(Key("unknown"))

    def fetch(body):
        issuer.body = body
        before = len(issuer.fetch_times)
        until(lambda: login_refusal(fetching, unknown) and len(issuer.fetch_times) > before)

    # Fetches are two seconds apart, so the member has acted on each one before the next begins.
    for body in b'{"keys": []}', b"<html>maintenance</html>", None:
        fetch(body)
    assert works(other, of_stolen)

    issuer.keys = [kept]
    fetch(None)
    assert b"has ended" in watch.readline()
    until(lambda: not any(works(member, of_stolen) for member in members))
    assert all(works(member, of_kept) for member in members)


def test_a_member_with_older_keys_ends_no_login(site):
    issuer = Issuer(site)
    current, behind = start(site, issuer.settings(), count=2)
    of_old_key = log_in(behind, issuer.token())
    issuer.keys = [Key("second")]
    watch = open_watch(behind, of_old_key)

    of_new_key = log_in(current, issuer.token())

    assert b"has ended" in watch.readline()
    # A member scans its logins once a second.
    scanned = time.monotonic() + 2
    until(lambda: not works(behind, of_new_key) or time.monotonic() > scanned)
    assert works(behind, of_new_key)


@pytest.mark.parametrize("withdrawn", ["key", "issuer"])
def test_a_withdrawal_during_a_restart_is_final(site, withdrawn):
    issuer = Issuer(site)
    [member] = start(site, issuer.settings())
    login = log_in(member, issuer.token())

    def restart(keys, name):
        member.kill()
        issuer.keys = keys
        (site.folder / "issuers.yaml").write_text(json.dumps({"issuers": [issuer.settings() | {"name": name}]}))
        launch(member)

    original_keys = issuer.keys
    if withdrawn == "key":
        restart([Key("second")], "k8s")
    else:
        restart(original_keys, "other")
    until(lambda: b"LoginUpdate" in member.request("/metrics"))
    assert not works(member, login)

    restart(original_keys, "k8s")
    assert works(member, log_in(member, issuer.token()))
    assert not works(member, login)


def test_a_login_ends_with_its_rule_while_the_others_work_through_the_rollout(site):
    issuer = Issuer(site)
    members = start(site, issuer.settings(), count=3)
    first, second, last = members
    admin_token = issuer.token(sub="kim", realm={"groups": ["platform"]})
    admin = log_in(last, admin_token)
    watch = open_watch(last, admin)
    others = [log_in(first, issuer.token()), log_in(first, "secret", "root")]

    settings = issuer.settings()
    # Another rule still grants the role.
    settings["rules"][1] = {"claims": {"realm": {"groups": "security"}}, "roles": ["root"]}
    settings["rules"].append({"claims": {"sub": "new"}, "roles": ["shop"]})
    (site.folder / "issuers.yaml").write_text(json.dumps({"issuers": [settings]}))

    def restart(member):
        member.stop()
        assert all(works(other, login) for other in members if other is not member for login in others)
        launch(member)

    restart(first)
    assert not works(first, admin)
    assert b"has ended" in watch.readline()
    restart(second)
    during_rollout = log_in(last, admin_token)
    assert works(first, during_rollout)
    restart(last)

    for member in members:
        assert not works(member, during_rollout)
        until(lambda: "no rule" in login_refusal(member, admin_token))
        assert all(works(member, login) for login in others)


@pytest.mark.parametrize("change", ["audience", "record"])
def test_other_settings_or_unknown_earlier_rules_end_the_logins_of_an_issuer_once(site, change):
    issuer = Issuer(site)
    [member] = start(site, issuer.settings())
    of_issuer = log_in(member, issuer.token())
    of_password = log_in(member, "secret", "root")

    member.kill()
    if change == "record":
        (member.data_dir / "member/issuer-rules").unlink()
    else:
        (site.folder / "issuers.yaml").write_text(json.dumps({"issuers": [issuer.settings() | {"audience": "new"}]}))
    launch(member)
    assert not works(member, of_issuer) and works(member, of_password)

    later = log_in(member, issuer.token(aud=["folkmoot", "new"]))
    member.kill()
    launch(member)
    assert works(member, later)
