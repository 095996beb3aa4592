"""API tokens: each has its own roles and end, is stored only as a hash, and can be revoked alone."""

import base64
import json
import re
import time
import urllib.request

from harness import b64, until
from inspection import expect, firing, run_inspect
from issuer import ROOT_LOGIN, SUBJECT, Issuer, log_in, login_refusal, open_watch, start
from member_calls import refusal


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


def create_token(member, name, lifetime, role="root"):
    return member.run(ROOT_LOGIN, "token", "create", name, f"--role={role}", f"--expires-in={lifetime}").splitlines()[0]


def test_s_18_a_revocation_ends_the_leases_that_no_valid_login_holds_and_a_rotation_ends_none(site):
    members = start(site, count=3)
    first, second, third = members
    root = log_in(first, "secret", "root")
    old = create_token(first, "old", "1d", role="shop")
    new = create_token(first, "new", "1d", role="shop")

    def spawn(name, member, *words):
        (site.folder / name).write_text(old)
        env = {"FOLKMOOT_ENDPOINTS": member.endpoint, "FOLKMOOT_USER": "token", "FOLKMOOT_PASSWORD_FILE": name}
        return site.spawn(site.folkmoot, *words, log=site.folder / f"{name}.log", env=env)

    def log(name):
        return (site.folder / f"{name}.log").read_text()

    def consul(path, body=b""):
        request = urllib.request.Request(f"http://{agent}/v1/{path}", body, method="PUT")
        return json.load(urllib.request.urlopen(request))

    def leased_key(name):
        login = log_in(second, old, "token")
        lease = second.call("lease/grant", login, TTL=3600)["ID"]
        second.put(f"shop/{name}", "v", token=login, lease=lease)
        return f"{int(lease):x}"

    def names():
        found = first.call("kv/range", root, key=b64("shop/"), range_end=b64("shop0"))
        return {base64.b64decode(kv["key"]).decode().split("/")[1] for kv in found.get("kvs", [])}

    # An agent renews a session only when its application asks, so just its new login can keep the lease.
    for prefix in "consul/", "services/":
        first.run(ROOT_LOGIN, "role", "grant-permission", "shop", "readwrite", prefix, "--prefix")
    agent = site.address()
    listeners = [f"--http-listen={agent}", "--dns-listen=off", "--xds-listen=off"]
    spawn("agent", second, "agent", *listeners, "--data-dir=agent-data", "--kv-prefix=consul/", "--kv-writes")
    session = until(lambda: consul("session/create", b'{"TTL": "1h", "NodeChecks": []}'))["ID"]

    stolen = spawn("stolen", second, "lock", "--ttl=3600", "shop/stolen")
    rotated = spawn("rotated", third, "lock", "--ttl=3600", "shop/rotated")
    abandoned = leased_key("abandoned")
    third.run(f"--user=token:{new}", "lease", "keep-alive", "--once", leased_key("adopted"))
    spawn("kept", third, "lease", "keep-alive", leased_key("kept"))
    spawn("late", first, "lease", "keep-alive", leased_key("late"))
    until(lambda: len(names()) == 6 and "keepalived" in log("kept") and "keepalived" in log("late"))
    for name in "rotated", "agent", "kept":
        (site.folder / name).write_text(new)

    output = first.run(ROOT_LOGIN, "token", "revoke", "old")

    assert "end in 15 s" in output and f"{abandoned}    # holder=token:old" in output
    until(lambda: "not renewed, retrying" in log("late"))
    (site.folder / "late").write_text(new)
    until(lambda: stolen.poll() is not None)
    assert "stolen" in names(), "the holder gives up before the next one can start"
    until(lambda: not {"stolen", "abandoned"} & names())
    assert names() == {"rotated", "adopted", "kept", "late"} and rotated.poll() is None
    for kv in first.call("kv/range", root, key=b64("shop/"), range_end=b64("shop0"))["kvs"]:
        assert int(first.call("lease/timetolive", root, ID=kv["lease"])["TTL"]) > 3000
    assert consul(f"session/renew/{session}")


def test_a_revocation_lists_only_its_own_leases_and_apart_those_that_no_member_knows(site):
    members = start(site, count=3)
    first, second, third = members
    secrets = {name: create_token(first, name, "1d") for name in ("a", "b", "b2", "forgotten", "unused")}

    def run(line):
        return first.run(ROOT_LOGIN, *line.split())

    def leased_key(password, user="token", key=None):
        login = log_in(second, password, user)
        lease = second.call("lease/grant", login, TTL=3600)["ID"]
        second.put(key or f"shop/{lease}", "v", token=login, lease=lease)
        return f"{int(lease):016x}"

    def listed(output):
        """Returns the holder of each lease above the heading for unknown ones, and the leases below it."""
        parts = output.partition("No member knows who holds")[::2]
        own, unknown = (dict(re.findall(r"lease revoke (\w+) +# holder=(\S+)", part)) for part in parts)
        assert "unknown" not in own.values() and set(unknown.values()) <= {"unknown"}
        assert not unknown or "check the keys first" in output
        return own, set(unknown)

    def restart(member):
        member.stop()
        member.launch()
        until(lambda: member.call("kv/range", log_in(member, "secret", "root"), key=b64("shop/")))

    forgotten = leased_key(secrets["forgotten"])
    remembered = leased_key(secrets["b"])
    for member in members:
        restart(member)
    third.run(f"--user=token:{secrets['b2']}", "lease", "keep-alive", "--once", remembered)

    for name in "kim", "ann":
        run(f"user add {name}:pw")
    run("user grant-role kim root")
    run("user grant-role ann shop")
    of_kim, of_ann, of_a = leased_key("pw", "kim"), leased_key("pw", "ann"), leased_key(secrets["a"])
    rotated = leased_key(secrets["b"])
    third.run(f"--user=token:{secrets['b2']}", "lease", "keep-alive", "--once", rotated)

    # The command's only endpoint is the first member, and just the third has seen b2.
    output = run("user delete kim")
    assert listed(output) == ({of_kim: "kim"}, {forgotten}) and "After someone had root" in output
    output = run("user delete ann")
    assert listed(output) == ({of_ann: "ann"}, {forgotten}) and "had root" not in output
    assert listed(run("token revoke a")) == ({of_a: "token:a"}, {forgotten})
    assert listed(run("token revoke b")) == ({}, {forgotten})
    output = run("token revoke unused")
    assert listed(output) == ({}, {forgotten}) and "After someone had root" in output
    assert listed(run("token revoke forgotten")) == ({}, {forgotten})

    password = re.search(r"FOLKMOOT_PASSWORD=(\S+)", run("service add web"))[1].strip("'")
    of_service = leased_key(password, key="apps/web/a")
    output = run("service delete web --access-only")
    assert listed(output) == ({of_service: "token:web"}, set()) and "end in 15 s" in output
    assert "Not every member" not in output

    second.stop()
    until(lambda: first.call("kv/range", log_in(first, "secret", "root"), key=b64("shop/")))
    output = run("token revoke b2")
    assert listed(output) == ({remembered: "token:b2"}, {forgotten}) and "Not every member" in output


def test_each_command_that_takes_access_away_lists_what_stays(site):
    issuer = Issuer(site)
    [member] = start(site, issuer.settings())
    (site.folder / "etcdctl").symlink_to(site.folkmoot)

    def run(line, **options):
        return member.run(ROOT_LOGIN, *line.split(), **options)

    def holder(name):
        """Adds a user with a role of its own and a leased key. Returns the command that ends the lease."""
        run(f"role add {name}")
        run(f"role grant-permission {name} readwrite {name}/ --prefix")
        run(f"user add {name}:pw")
        run(f"user grant-role {name} {name}")
        login = log_in(member, "pw", name)
        lease = member.call("lease/grant", login, TTL=3600)["ID"]
        member.put(f"{name}/\x1b[2J\nkey", "v", token=login, lease=lease)
        return f"lease revoke {int(lease):016x}"

    bystander = holder("bystander")
    for line in (
        "user delete kim1",
        "user revoke-role kim2 kim2",
        "role delete kim3",
        "role revoke-permission kim4 kim4/ --prefix",
        "role grant-permission kim5 read kim5/ --prefix",
    ):
        remedy = holder(re.search(r"kim\d", line)[0])
        output = run(line)
        assert f"folkmoot {remedy}" in output and bystander not in output and "\x1b" not in output, line
        run(remedy)

    # The change ends the login with which the command could have asked.
    remedy = holder("admin")
    run("user grant-role admin root")
    member.run("--user=admin:pw", "token", "create", "spare", "--role=root")
    as_admin = f"{site.folkmoot} --endpoints={member.endpoint} --user=admin:pw"
    passwd = f"echo new | {as_admin} user passwd admin --interactive=false"
    output = site.run("-c", passwd, program="sh")
    assert remedy in output and "folkmoot token revoke spare" in output
    assert "keeps its other roles: admin" in run("user revoke-role admin root")
    assert run("user delete admin", program=site.folder / "etcdctl") == "User admin deleted\n"

    run("role grant-permission bystander read bystander/a")
    assert "still covers" in run("role revoke-permission bystander bystander/a")
    run("role add auth-file:bystander")
    assert "--auth-file" in run("user delete bystander")
    log_in(member, issuer.token())
    assert "can log in again" in run(f"user delete k8s:{SUBJECT}")
    run("auth disable")
    assert "Authentication is disabled" in member.run("role", "delete", "shop")


def test_a_token_warns_before_it_expires_unless_it_is_short_lived_or_replaced(site):
    [member] = start(site)

    def alerts(days_later):
        return "ApiTokenExpires" in firing(member, days_later=days_later)

    brief = create_token(member, "brief", "12h")
    lasting = create_token(member, "lasting", "365d")
    assert "the API token expires soon" in member.run(f"--user=token:{brief}", "put", "a", "v")
    assert "expires" not in member.run(f"--user=token:{lasting}", "put", "a", "v")

    create_token(member, "old", "90d", role="shop")
    until(lambda: alerts(days_later=76))
    assert not alerts(days_later=75)

    member.run(f"--user=token:{lasting}", "token", "create", "new", "--role=shop", "--expires-in=150d")
    until(lambda: not alerts(days_later=76))
    tokens = json.loads(member.run(ROOT_LOGIN, "token", "list", "-w=json"))["tokens"]
    assert [token["created_by"] for token in tokens] == ["root", "root", "token:lasting", "root"]


def test_problems_blame_an_expired_token_only_for_the_clients_that_it_locked_out(site):
    [member] = start(site)
    for kind in "service-lost", "election-without-candidate", "job-without-replica":
        member.run(ROOT_LOGIN, "problems", "threshold", kind, "0s")

    def spawn(name, secret, command):
        (site.folder / name).write_text(secret)
        env = {"FOLKMOOT_ENDPOINTS": member.endpoint, "FOLKMOOT_USER": "token", "FOLKMOOT_PASSWORD_FILE": name}
        return site.spawn(site.folkmoot, *command.split(), log=site.folder / f"{name}.log", env=env)

    def register(name, secret):
        process = spawn(name, secret, f"registry register {name} host:1 --ttl=5")
        until(lambda: member.run(ROOT_LOGIN, "get", "--prefix", f"services/default/{name}/"))
        return process

    def problems(count):
        report = json.loads(run_inspect(member, ROOT_LOGIN).stdout)
        found = {problem["subject"]["name"]: problem for problem in report["problems"]}
        if len(found) != count:
            raise OSError(found)
        return found

    crashing = register("crashing", create_token(member, "lasting", "90d"))
    register("rotated", create_token(member, "former", "90d"))
    # After months, the history no longer reaches back to a registration.
    written = json.loads(member.run(ROOT_LOGIN, "put", "a", "v", "-w=json"))
    member.run(ROOT_LOGIN, "compact", written["header"]["revision"], "--physical")

    brief = create_token(member, "brief", "10s")
    spawn("direct", brief, "registry register direct host:1 --ttl=5")
    spawn("election", brief, "elect election value --ttl=5")
    spawn("job", brief, "every job 1000h --ttl=5 -- true")
    (site.folder / "rotated").write_text(brief)
    member.run(ROOT_LOGIN, "token", "revoke", "former")

    until(lambda: "API token brief expired" in run_inspect(member, ROOT_LOGIN).stdout)
    crashing.kill()
    until(lambda: problems(5))

    # The evidence is stored, so it outlasts a restart.
    member.kill()
    member.launch()
    until(lambda: "API token brief expired" in run_inspect(member, ROOT_LOGIN).stdout)
    expect(member, "sound", "", ROOT_LOGIN)
    found = until(lambda: problems(5))
    assert "crashed or was cut off" in found.pop("crashing")["cause"]
    for problem in found.values():
        assert "lost its lease when the API token brief expired" in problem["cause"]
        assert "new API token" in problem["next_step"]

    stranger = create_token(member, "stranger", "90d", role="shop")
    assert "an API token expired" in run_inspect(member, f"--user=token:{stranger}").stdout
