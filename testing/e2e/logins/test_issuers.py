"""`--issuers-file`: a valid token logs in with the roles of its rules until it ends, and no other token does."""

import hmac
import itertools
import json
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from harness import b64, until
from inspection import expect, firing
from issuer import (
    ALGORITHMS,
    CURVES,
    MISSING,
    ROOT_LOGIN,
    SUBJECT,
    Issuer,
    Key,
    log_in,
    login_refusal,
    open_watch,
    start,
    url64,
)
from member_calls import refusal

USER = f"k8s:{SUBJECT}"
WHO_AM_I = "folkmoot/logins/whoami"
OTHER_TYPES = [None, True, [], {}, [[]], {"a": 1}]


def near(text, generator):
    """Returns a text that differs from `text` in a way that a careless comparison would miss."""
    at = generator.randrange(len(text))
    inserted = text[:at] + generator.choice("\0 \n\u200b\u0430%*") + text[at:]
    return generator.choice([text[:at], text + "/", text + ".evil.example", text.swapcase(), inserted, "*"])


def wrong_token(issuer, stranger, generator):
    """Returns a token with one thing wrong, and a part of the expected reason."""
    key, other_key = generator.sample(issuer.keys, 2)
    pick = generator.choice
    now = int(time.time())

    def token(**changes):
        return issuer.token(key, jti=generator.random(), **changes)

    def with_hmac_of_public_key():
        public = key.private.public_key()
        secret = public.public_bytes(pick([Encoding.PEM, Encoding.DER]), PublicFormat.SubjectPublicKeyInfo)
        return token(header={"alg": "HS256"}, sign=lambda message: hmac.digest(secret, message, "sha256"))

    def with_changed_character():
        valid = token()
        at = generator.randrange(len(valid))
        return valid[:at] + pick("Aa0-_.=".replace(valid[at], "")) + valid[at + 1 :]

    def with_foreign_key():
        foreign = stranger.keys[0]
        header = {"kid": key.name, "jwk": foreign.jwk(), "jku": f"{stranger.url}/keys"}
        return issuer.token(foreign, header)

    other_algorithms = [name for name in ALGORITHMS if name != key.algorithm]
    faults = [
        ("iss", lambda: token(iss=pick([near(issuer.url, generator), stranger.url, [issuer.url], MISSING]))),
        ("audience", lambda: token(aud=near("folkmoot", generator))),
        ("audience", lambda: token(aud=pick([[["folkmoot"]], {"folkmoot": 1}, MISSING, *OTHER_TYPES]))),
        ("audience", lambda: token(aud=["other", "console"], azp="other")),
        ("azp", lambda: token(aud=["console", pick([near("console", generator), *OTHER_TYPES])])),
        ("algorithm", lambda: token(header={"alg": pick(["none", "None", "", MISSING])}, sign=lambda _: b"")),
        ("algorithm", with_hmac_of_public_key),
        ("signature", lambda: token(header={"alg": pick(other_algorithms)})),
        ("signature", lambda: token(header={"kid": other_key.name})),
        ("signature", lambda: token(sign=lambda message: bytes(len(key.sign(message))))),
        ("signature", with_foreign_key),
        ("not among", lambda: token(header={"kid": pick(["../keys", "", key.name + "\0"])})),
        ("not a signed", lambda: token(header={pick(["alg", "kid"]): pick(OTHER_TYPES)})),
        ("purpose", lambda: token(header=pick([{"crit": ["b64"]}, {"typ": "logout+jwt"}]))),
        ("expired", lambda: token(exp=pick([now, now - generator.randrange(10**6), 0, -1, -1e30]))),
        ("claim exp", lambda: token(exp=pick(["inf", "NaN", f"{now + 600}s", MISSING, *OTHER_TYPES]))),
        ("claim nbf", lambda: token(nbf=pick(["-inf", "NaN", True, [], {}]))),
        ("not valid yet", lambda: token(**{pick(["nbf", "iat"]): pick([now + 600, str(now + 600), 2**64, 1e30])})),
        ("claim sub", lambda: token(sub=pick([[SUBJECT], SUBJECT * 10, "", 7, MISSING, *OTHER_TYPES]))),
        ("no rule", lambda: token(sub=pick(["root", USER, "token:ci", "*", " " + SUBJECT, SUBJECT.upper()]))),
        ("no rule", lambda: token(sub="a", realm={"groups": pick([near("platform", generator), *OTHER_TYPES])})),
        ("no rule", lambda: token(sub="a", email="a@example.com", email_verified=pick([False, "false", MISSING]))),
        ("no rule", lambda: token(sub="a", email="a@example.com", email_verified=False, xms_edov=True)),
        ("at_hash", lambda: token(at_hash=pick([key.at_hash("other"), "", MISSING, *OTHER_TYPES])) + " access"),
        ("exceeds", lambda: token(padding="x" * 33_000)),
        ("", with_changed_character),
    ]
    reason, make = pick(faults)
    return make(), reason


@pytest.mark.parametrize("count", [400, pytest.param(100_000, marks=pytest.mark.nightly)])
def test_each_algorithm_logs_in_and_no_token_with_one_fault_does(site, count):
    issuer = Issuer(site)
    issuer.keys = [Key(algorithm, algorithm) for algorithm in ALGORITHMS]
    stranger = Issuer(site, "stranger")
    flags = ["--audit-log=audit.log"]
    [member] = start(site, issuer.settings(), stranger.settings(), flags=flags)
    for key in issuer.keys:
        member.put("shop/a", "v", token=log_in(member, issuer.token(key)))

    def attempt(number):
        generator = random.Random(f"{os.environ.get('PROPTEST_RNG_SEED')}/{number}")
        token, reason = wrong_token(issuer, stranger, generator)
        while "too many requests" in (message := login_refusal(member, token)):
            pass
        assert "authentication failed" in message and reason in message, (message, token)

    with ThreadPoolExecutor(80) as pool:
        list(pool.map(attempt, range(count)))

    assert member.call("auth/user/list", log_in(member, "secret", "root"))["users"] == [USER, "root"]
    assert all(later - earlier >= 2 for earlier, later in itertools.pairwise(issuer.fetch_times))
    member.stop()
    audit = (site.folder / "audit.log").read_text()
    # Each token begins with the encoded `{"`.
    assert USER in audit and "eyJ" not in audit + member.latest_log()


def test_keys_are_read_as_providers_publish_them(site):
    issuer = Issuer(site)
    signed, for_encryption = Key("signed"), Key("encrypts")
    point = signed.private.public_key().public_numbers()
    with_sign_bytes = {"x": url64(point.x.to_bytes(33, "big")), "y": url64(point.y.to_bytes(33, "big"))}
    issuer.body = json.dumps({"keys": [for_encryption.jwk() | {"use": "enc"}, signed.jwk() | with_sign_bytes]}).encode()
    [member] = start(site, issuer.settings())

    until(lambda: "key is unusable" in login_refusal(member, issuer.token(for_encryption)))
    assert not login_refusal(member, issuer.token(signed))


def test_a_command_names_the_fault_in_an_issuers_setup(site):
    issuer = Issuer(site)
    hanging = Issuer(site, "hanging")
    hanging.responds.clear()
    with_slash = issuer.settings() | {"name": "slash", "issuer": f"{issuer.url}/"}
    closed = issuer.settings() | {"name": "closed", "keys-url": "http://127.0.0.1:1/keys?signature=hidden"}
    [member] = start(site, with_slash, closed, hanging.settings())
    cases = [
        ("slash", issuer.token(), "a final slash counts"),
        ("slash", issuer.token(iss=f"{issuer.url}/"), "discovery document names another issuer"),
        ("closed", issuer.token(), "Connection refused"),
        ("hanging", hanging.token(), "cannot refresh the issuer's keys"),
        ("misspelt", issuer.token(), "no issuer has the user's name"),
    ]

    def attempt(case):
        name, token, reason = case
        # Unlike `member.run`, this keeps the default timeout.
        output = site.run("--endpoints", member.endpoint, "--user", name, "--password", token, "whoami", fails=True)
        assert reason in output and "hidden" not in output

    with ThreadPoolExecutor(len(cases)) as pool:
        list(pool.map(attempt, cases))


def test_only_the_log_says_which_claim_failed_which_rule(site):
    issuer = Issuer(site)
    [member] = start(site, issuer.settings())
    for proof in {"email_verified": True}, {"email_verified": "true"}, {"xms_edov": True}:
        log_in(member, issuer.token(sub="a", email="a@example.com", **proof))
    with ThreadPoolExecutor(40) as pool:
        list(pool.map(lambda _: login_refusal(member, "a flood of forgeries"), range(40)))

    for claims, cause, failed in [
        ({}, "is missing", "rule 2: claim realm"),
        ({"realm": {"groups": [7]}}, "has another type", "rule 2: claim realm.groups"),
        ({"_claim_names": {"realm": "src1"}}, "was left out", "rule 2: claim realm"),
        ({"email": "a@example.com"}, "was ignored because the email is not verified", "rule 3: claim email"),
    ]:
        message = login_refusal(member, issuer.token(sub="a", **claims))

        assert cause in message
        assert not any(word in message for word in ["realm", "platform", "example.com", "shop", "root"])
        until(lambda: f"{failed} {cause}" in member.latest_log())


def test_groups_come_only_from_the_userinfo_of_the_same_login(site):
    issuer = Issuer(site)
    issuer.keys = [Key(algorithm, algorithm) for algorithm in ["EdDSA", *CURVES]]
    kim = {"sub": "kim", "realm": {"groups": ["platform"]}, "email": "kim@example.com", "email_verified": True}
    issuer.userinfo = {"access-kim": kim, "access-eve": {"sub": "eve", "email_verified": True}}
    [member] = start(site, issuer.settings() | {"userinfo": True}, flags=["--audit-log=audit.log"])

    def password(subject, access_token, key=issuer.keys[0], **claims):
        claims = {"sub": subject, "aud": "console", "at_hash": key.at_hash(access_token)} | claims
        return f"{issuer.token(key, **claims)} {access_token}"

    def roles(password):
        return member.call(WHO_AM_I, log_in(member, password))["roles"]

    for key in issuer.keys:
        assert roles(password("kim", "access-kim", key)) == ["root", "shop"]
    assert roles(password("kim", "access-kim", realm={"groups": []})) == ["shop"]

    assert "no access token" in login_refusal(member, issuer.token(sub="kim", aud="console"))
    assert "claim sub" in login_refusal(member, password("eve", "access-kim"))
    assert "at_hash" in login_refusal(member, password("kim", "access-kim", at_hash=MISSING))
    assert "rejects the access token" in login_refusal(member, password("kim", "access-revoked"))
    assert "not verified" in login_refusal(member, password("eve", "access-eve", email="kim@example.com"))

    issuer.responds.clear()
    assert "cannot reach the issuer's userinfo" in login_refusal(member, password("kim", "access-kim"))
    assert not login_refusal(member, issuer.token())
    member.stop()
    assert "access-kim" not in (site.folder / "audit.log").read_text() + member.latest_log()


def test_a_user_has_one_subject_and_one_set_of_roles(site):
    issuer = Issuer(site)
    members = start(site, issuer.settings(), count=3, flags=["--max-users=2"])
    member = members[0]
    with ThreadPoolExecutor(9) as pool:
        plain, *_ = pool.map(lambda each: log_in(each, issuer.token()), members * 3)

    revision = member.call("auth/status")["authRevision"]
    log_in(member, issuer.token())
    assert member.call("auth/status")["authRevision"] == revision

    strong_login = log_in(member, issuer.token(realm={"groups": ["a", "platform"]}))
    strong = member.call(WHO_AM_I, strong_login)
    assert strong["roles"] == ["root", "shop"]
    assert member.call(WHO_AM_I, plain)["roles"] == ["shop"]
    imitator = member.call(WHO_AM_I, log_in(member, issuer.token(sub=strong["user"].removeprefix("k8s:"))))
    assert imitator["user"] != strong["user"] and imitator["roles"] == ["shop"]

    root = log_in(member, "secret", "root")
    assert "belongs to an issuer" in refusal(member, "auth/user/changepw", root, name=USER, password="p")
    assert "belongs to an issuer" in refusal(member, "auth/user/grant", root, user=USER, role="root")
    assert "authentication failed" in login_refusal(member, "", USER)

    watch = open_watch(members[1], plain)
    member.call("folkmoot/logins/logout", plain)
    assert b"has ended" in watch.readline()
    assert all(refusal(each, WHO_AM_I, login) for each in members for login in (plain, strong_login))

    member.call("auth/user/add", root, name="second", password="p")
    member.call("auth/user/delete", root, name=USER)
    assert member.call("auth/user/list", root)["users"] == [imitator["user"], "root", "second"]


def start_with_two_teams(site, issuer, users_max, flags=()):
    settings = issuer.settings() | {"max-users": users_max}
    settings["rules"].append({"claims": {"sub": "pay"}, "roles": ["pay"]})
    [member] = start(site, settings, flags=flags)
    member.run(ROOT_LOGIN, "role", "add", "pay")
    return member


def test_a_team_with_too_many_accounts_shuts_out_only_its_own_new_ones(site):
    issuer = Issuer(site)
    member = start_with_two_teams(site, issuer, users_max=5)
    working = log_in(member, issuer.token())

    tokens = [issuer.token(sub=f"{SUBJECT}{number}") for number in range(20)]
    with ThreadPoolExecutor(len(tokens)) as pool:
        refusals = list(pool.map(lambda token: login_refusal(member, token), tokens))

    assert not login_refusal(member, issuer.token(sub="pay"))
    assert refusals.count("") == 4
    assert all('tenant="k8s [shop]" max-users=5' in message for message in refusals if message)
    member.put("shop/a", "v", token=working)


def test_the_accounts_of_a_team_have_one_share_together(site):
    issuer = Issuer(site)
    member = start_with_two_teams(site, issuer, users_max=100, flags=["--max-leases=64", "--audit-log=audit.log"])

    for number in range(8):
        login = log_in(member, issuer.token(sub=f"{SUBJECT}{number}"))
        while not (message := refusal(member, "lease/grant", login, TTL=600)):
            pass
        assert "--max-leases" in message

    assert not refusal(member, "lease/grant", log_in(member, issuer.token(sub="pay")), TTL=600)
    member.stop()
    assert '"tenant":"k8s [shop]"' in (site.folder / "audit.log").read_text()


def test_the_accounts_of_a_team_have_one_share_of_a_view(site):
    issuer = Issuer(site)
    member = start_with_two_teams(site, issuer, users_max=100)
    key = b64("shop/instance")
    puts = []
    for number in range(4):
        login = log_in(member, issuer.token(sub=f"{SUBJECT}{number}"))
        revision = member.call("kv/put", login, key=key)["header"]["revision"]
        puts.append({"key": key, "revision": revision})

    for number in range(2):
        member.run(ROOT_LOGIN, "user", "delete", f"{USER}{number}")
    writers = member.call("folkmoot/writers", log_in(member, issuer.token()), key=key, puts=puts)

    assert writers["tenants"] == 2 * ["k8s (deleted users)"] + 2 * ["k8s [shop]"]


def test_a_login_ends_with_its_token(site):
    issuer = Issuer(site)
    (site.folder / "hmac").write_text("a secret for the logins with passwords")
    [member] = start(site, issuer.settings(), flags=["--auth-token=jwt,sign-method=HS256,priv-key=hmac"])
    lasting = log_in(member, issuer.token())
    member.call("lock/lock", lasting, name=b64("shop/lock"))

    end = int(time.time()) + 5
    short = log_in(member, issuer.token(exp=end))
    watch = open_watch(member, short)

    assert "invalid auth token" in refusal(member, "lock/lock", short, name=b64("shop/lock"))
    assert b"has ended" in watch.readline() and time.time() >= end
    for token in short, short.replace(str(end), str(end + 600)), short.replace(f".ends.{end}", ""):
        assert "invalid auth token" in refusal(member, WHO_AM_I, token)


@pytest.mark.parametrize("failed_logins", [1, pytest.param(12, marks=pytest.mark.nightly)])
def test_a_watch_outlasts_each_state_of_a_late_rotation(site, failed_logins):
    issuer = Issuer(site)
    [member] = start(site, issuer.settings())
    login = log_in(member, issuer.token())
    member.put("shop/a", "before", token=login)
    contents = {"expired": issuer.token(exp=1), "half": issuer.token()[:200], "empty": "", "missing": None}

    def output(name):
        return (site.folder / f"{name}.log").read_text()

    for name in contents:
        (site.folder / name).write_text(issuer.token())
        flags = ["--endpoints", member.endpoint, "--user=k8s", "--password-file", name]
        site.spawn(site.folkmoot, *flags, "watch", "shop/a", "--rev=1", log=site.folder / f"{name}.log")
    until(lambda: all("before" in output(name) for name in contents))

    for name, content in contents.items():
        (site.folder / name).unlink()
        if content is not None:
            (site.folder / name).write_text(content)
    member.call("folkmoot/logins/logout", login)
    # The pause after a refused login grows to a minute.
    until(lambda: all(output(name).count("cannot log in again") >= failed_logins for name in contents), 900)

    member.put("shop/a", "after", token=log_in(member, issuer.token()))
    for name in contents:
        (site.folder / name).write_text(issuer.token())
    until(lambda: all("after" in output(name).splitlines() for name in contents))


@pytest.mark.parametrize("body", [b"<html>maintenance</html>", b'{"keys": []}'])
def test_cached_keys_outlast_a_failing_issuer_and_a_restart(site, body):
    issuer = Issuer(site)
    hanging = Issuer(site, "hanging")
    [member] = start(site, issuer.settings(), hanging.settings())
    until(lambda: len(list((member.data_dir / "issuers").glob("*.json"))) == 2)
    old_token = issuer.token()

    member.kill()
    issuer.body = body
    hanging.responds.clear()
    member.launch().ready(lambda: member.call("auth/status"))
    assert not login_refusal(member, old_token)
    assert not login_refusal(member, hanging.token(), "hanging")
    hanging.responds.set()
    assert "last known keys" in expect(member, "degraded", "issuer-keys", ROOT_LOGIN)
    assert firing(member) == {"IssuerFailing"}

    issuer.keys = [Key("second")]
    issuer.body = None
    log_in(member, issuer.token())
    assert "not among the issuer's keys" in login_refusal(member, old_token)
    expect(member, "sound", "", ROOT_LOGIN)


@pytest.mark.parametrize(
    ("change", "advice"),
    [
        ({"name": "root"}, "reserved"),
        ({"name": "a:b"}, "letters"),
        ({"audience": None}, "set audience"),
        ({"issuer": "http://login.example.com"}, "https"),
        ({"userinfo": True}, "set client-id"),
        ({"public-client-secret": "a"}, "set client-id"),
        ({"trusted-audiences": ["a"]}, "set client-id"),
        ({"client-id": "a", "authorization-params": {"redirect_uri": "b"}}, "must not set redirect_uri"),
        ({"audiences": "a"}, "audiences"),
        ({"rules": [{"claims": {}, "roles": ["root"]}]}, "rule 1 needs a claim"),
        ({"rules": [{"claims": {"groups": ["a", "b"]}, "roles": ["root"]}]}, "one rule for each"),
    ],
)
def test_an_invalid_file_stops_the_start_before_it_writes(site, change, advice):
    rules = [{"claims": {"sub": "*"}, "roles": ["shop"]}]
    settings = {"name": "k8s", "issuer": "https://127.0.0.1:1", "audience": "a", "rules": rules} | change
    (site.folder / "issuers.yaml").write_text(json.dumps({"issuers": [settings]}))
    member = site.member()
    assert not member.launch("--issuers-file=issuers.yaml").comes_up()
    assert advice in member.log_tail().splitlines()[-1] and not member.data_dir.exists()
