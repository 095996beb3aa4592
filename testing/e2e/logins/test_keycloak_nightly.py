"""The client and the issuers file of docs/guides/providers.md work with the real Keycloak."""

import functools
import json
import subprocess
import time
import urllib.request
from urllib.parse import urlencode

import pytest
from issuer import ROOT_LOGIN
from sign_on import Browser, Cluster, Console, Refused, Terminal, example

from harness import HANG_SECONDS, HOST, ROOT, Site, until

pytestmark = pytest.mark.nightly

START_SECONDS = 600
KEY_REFRESH_SECONDS = 60
SHORT_LIFETIME_SECONDS = 15
LONG_LIFETIME_SECONDS = 3600
KEY_PROVIDER = "org.keycloak.keys.KeyProvider"
GROUP_OF = {
    "kim": ["platform"],
    "sam": ["shop"],
    "namesake": ["shop", "platform"],
    "intern": ["platform", "interns"],
    # A group's short name can look like a path.
    "impostor": ["shop", "/platform"],
}
"""Each person's group, as the names on its path."""


@pytest.fixture(scope="module")
def keycloak(tmp_path_factory):
    """Starts Keycloak, and returns its origin."""
    folder = subprocess.check_output([ROOT / "scripts/setup", "which-keycloak"], text=True).strip()
    with Site(tmp_path_factory.mktemp("keycloak")) as site:
        port = site.port()
        origin = f"http://{HOST}:{port}"
        log = site.folder / "keycloak.log"
        flags = ["--http-enabled=true", f"--http-host={HOST}", f"--http-port={port}", "--hostname-strict=false"]
        env = {
            "JAVA_OPTS": "-Xmx1g -XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
            "KC_BOOTSTRAP_ADMIN_USERNAME": "admin",
            "KC_BOOTSTRAP_ADMIN_PASSWORD": "admin",
        }
        process = site.spawn(f"{folder}/bin/kc.sh", "start", "--optimized", "--cache=local", *flags, log=log, env=env)

        until(lambda: process.poll() is not None or admin_token(origin), START_SECONDS)
        assert process.poll() is None, log.read_text()
        yield origin


def send(request):
    """Returns the JSON of the response, or else the id of what the request has created."""
    with Browser("admin").opener.open(request, timeout=HANG_SECONDS) as response:
        body = response.read()
        return json.loads(body) if body else response.headers.get("Location", "").rpartition("/")[2]


def call_admin(origin, token, method, path, content):
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    body = content and json.dumps(content).encode()
    return send(urllib.request.Request(f"{origin}/admin/realms{path}", body, headers, method=method))


@functools.cache
def admin_token(origin):
    """Returns a token that outlasts the suite. The default lifetime is a minute, and each login is slow."""
    form = urlencode({"grant_type": "password", "client_id": "admin-cli", "username": "admin", "password": "admin"})
    login = urllib.request.Request(f"{origin}/realms/master/protocol/openid-connect/token", form.encode())
    call_admin(origin, send(login)["access_token"], "PUT", "/master", {"accessTokenLifespan": LONG_LIFETIME_SECONDS})
    return send(login)["access_token"]


class Realm:
    """A realm with Keycloak's defaults and the guide's client, and a cluster that trusts it."""

    def __init__(self, site, origin, people, issuers_file=None, **settings):
        self.origin = origin
        self.groups = {}
        self.admin("POST", "", {"realm": "acme", "enabled": True} | settings)
        site.callback(self.admin, "DELETE", "/acme")
        self.users = {person: self.add_user(person) for person in people}

        self.cluster = Cluster(site, issuers_file or example("Keycloak"), origin)
        client = json.loads(self.cluster.localize(example("Keycloak", "json")))
        self.client = self.admin("POST", "/acme/clients", client)

    def admin(self, method, path, content=None):
        return call_admin(self.origin, admin_token(self.origin), method, path, content)

    def group(self, *names):
        """Returns the id of a group, which is created if it is missing."""
        if names not in self.groups:
            *parents, name = names
            path = f"/acme/groups/{self.group(*parents)}/children" if parents else "/acme/groups"
            created = self.admin("POST", path, {"name": name})
            self.groups[names] = created["id"] if parents else created
        return self.groups[names]

    def add_user(self, person):
        profile = {"username": person, "firstName": person, "lastName": "Doe", "email": f"{person}@example.com"}
        password = {"type": "password", "value": person}
        user = self.admin("POST", "/acme/users", profile | {"enabled": True, "credentials": [password]})
        self.admin("PUT", f"/acme/users/{user}/groups/{self.group(*GROUP_OF[person])}")
        return user

    def add_group_mapper(self, config):
        mapper = {"name": "other", "protocol": "openid-connect", "protocolMapper": "oidc-group-membership-mapper"}
        self.admin("POST", f"/acme/clients/{self.client}/protocol-mappers/models", mapper | {"config": config})

    def send_short_group_names(self):
        self.add_group_mapper({"claim.name": "groups", "full.path": "false", "id.token.claim": "true"})


def test_staff_log_in_with_each_flow_while_pkce_is_enforced(site, keycloak):
    cluster = Realm(site, keycloak, ["kim", "sam"]).cluster
    with pytest.raises(Refused, match="code_challenge"):
        Browser("sam").fetch(f"{keycloak}/realms/acme/protocol/openid-connect/auth/device", "client_id=folkmoot-prod")

    assert Console(cluster, "kim").call("access/session")["user"] == "staff:kim"
    assert Terminal(cluster, "sam", has_browser=False).identity() == ("staff:sam", ["shop"])
    assert Terminal(cluster, "kim").identity() == ("staff:kim", ["root"])


def test_subgroups_are_refused_even_if_the_realm_also_sends_short_names(site, keycloak):
    realm = Realm(site, keycloak, GROUP_OF)
    realm.send_short_group_names()

    assert Console(realm.cluster, "kim").call("access/session")["is_root"]
    for person in "namesake", "intern", "impostor":
        with pytest.raises(Refused, match="no rule"):
            Console(realm.cluster, person)


@pytest.mark.parametrize(("rule", "person"), [("groups: platform", "namesake"), ("groups: /platform", "impostor")])
def test_negative_control_a_rule_on_short_names_makes_a_subgroup_root(site, keycloak, rule, person):
    realm = Realm(site, keycloak, [person], example("Keycloak").replace("group_paths: /platform", rule))
    realm.send_short_group_names()

    assert Console(realm.cluster, person).call("access/session")["is_root"]


def test_a_group_that_only_userinfo_returns_matches_a_rule(site, keycloak):
    issuers_file = example("Keycloak").replace("group_paths", "teams") + "    userinfo: true\n"
    realm = Realm(site, keycloak, ["sam"], issuers_file)
    realm.add_group_mapper({"claim.name": "teams", "full.path": "true", "userinfo.token.claim": "true"})

    assert Terminal(realm.cluster, "sam").identity() == ("staff:sam", ["shop"])


def test_logins_outlast_their_tokens_until_the_person_is_disabled(site, keycloak):
    # Each refresh token works only once.
    realm = Realm(site, keycloak, ["sam"], accessTokenLifespan=SHORT_LIFETIME_SECONDS, revokeRefreshToken=True)
    member = realm.cluster.member
    terminal = Terminal(realm.cluster, "sam")
    holder, log = terminal.spawn("lock", "shop/lock")
    held = until(lambda: member.run(ROOT_LOGIN, "get", "--prefix", "--keys-only", "shop/lock"))
    console = Console(realm.cluster, "sam")

    deadline = time.monotonic() + 3 * SHORT_LIFETIME_SECONDS
    while time.monotonic() < deadline:
        time.sleep(console.renew())
        assert console.call("access/session")["user"] == "staff:sam"
        assert terminal.identity() == ("staff:sam", ["shop"])
    assert holder.poll() is None, log.read_text()
    assert member.run(ROOT_LOGIN, "get", "--prefix", "--keys-only", "shop/lock") == held

    realm.admin("PUT", f"/acme/users/{realm.users['sam']}", {"enabled": False})
    until(lambda: not is_logged_in(console))
    with pytest.raises(Refused, match="invalid_grant"):
        console.renew()
    assert holder.wait(2 * HANG_SECONDS) != 0
    assert "login has ended" in terminal.run("whoami", fails=True)


def test_a_logout_revokes_the_refresh_token(site, keycloak):
    realm = Realm(site, keycloak, ["kim", "sam"])
    terminal = Terminal(realm.cluster, "kim")
    console = Console(realm.cluster, "sam")
    sessions = f"/acme/clients/{realm.client}/user-sessions"
    assert len(realm.admin("GET", sessions)) == 2

    terminal.run("logout")
    console.call("logout", key=console.key)

    assert realm.admin("GET", sessions) == []


def test_a_login_survives_a_key_rotation_and_ends_when_its_key_is_withdrawn(site, keycloak):
    realm = Realm(site, keycloak, ["kim", "sam"], accessTokenLifespan=LONG_LIFETIME_SECONDS)
    [old_key] = realm.admin("GET", f"/acme/components?type={KEY_PROVIDER}&name=rsa-generated")
    earlier = Console(realm.cluster, "kim")
    terminal = Terminal(realm.cluster, "kim")

    new_key = {"name": "next", "providerId": "rsa-generated", "providerType": KEY_PROVIDER}
    realm.admin("POST", "/acme/components", new_key | {"config": {"priority": ["1000"]}})
    later = Console(realm.cluster, "sam")
    assert is_logged_in(earlier)

    realm.admin("DELETE", f"/acme/components/{old_key['id']}")
    until(lambda: not is_logged_in(earlier), KEY_REFRESH_SECONDS + HANG_SECONDS)
    assert is_logged_in(later)

    # The person's session at Keycloak is intact, so a renewal brings a token with the new key.
    earlier.renew()
    assert is_logged_in(earlier)
    assert terminal.identity() == ("staff:kim", ["root"])


def is_logged_in(console):
    try:
        return bool(console.call("access/session")["user"])
    except Refused as refusal:
        assert "AUTH_FAILED" in str(refusal)
        return False
