"""Logs in with the tokens of a real Kubernetes API server. `pytest -s` prints the figures.

The issuers, the users and the agent's credentials are those that the chart renders. The tests replace the files of
tokens as a kubelet would; test_deploy_nightly.py has a real one.
"""

import base64
import json
import os
import shutil
import subprocess
import time
import urllib.request

import pytest
from deployment import Kubernetes, Machine, run
from harness import FOLKMOOT, HANG_SECONDS, ROOT, ErrorResponse, b64, start_all, until
from test_deploy import accepted

TOKEN_ROTATIONS = 20
# The rotations of tokens that begin with a new signing key.
KEY_ROTATIONS = (5, 10, 15)
# The shortest lifetime that Kubernetes grants.
TOKEN_SECONDS = 600
WRITES_PER_STEP = 30
SUBJECT = "system:serviceaccount:default:"
pytestmark = pytest.mark.nightly


def decoded(token):
    """Returns the fields of a token's header, and its claims."""
    header, claims = (json.loads(base64.urlsafe_b64decode(part + "==")) for part in token.split(".")[:2])
    return header | claims


class Installation:
    """An API server, three members that trust it, an agent, and the service of lock_holder.py."""

    def __init__(self, site):
        self.site = site
        self.cluster = Kubernetes(Machine(site))
        self.keys = ["accounts.key"]
        self.rotate_key()

        rules = [{"claims": {"sub": SUBJECT + "shop"}, "roles": ["shop"]}]
        accounts = {"enabled": True, "issuer": self.cluster.url, "rules": rules}
        values = "--set=tls.clients=none,agent.enabled=true,agent.tokenSecret=tokens"
        objects = accepted(self.cluster, values, f"--set-json=auth.serviceAccounts={json.dumps(accounts)}")
        agent_pod = objects["DaemonSet", "-agent"]["spec"]["template"]["spec"]
        self.agent_account = agent_pod["serviceAccountName"]
        for account in "member", "shop", "stranger", self.agent_account:
            self.cluster.create("ServiceAccount", account)

        self.start_members(objects["StatefulSet", ""]["spec"]["template"]["metadata"]["annotations"])
        self.start_agent(agent_pod)
        self.start_service()

    def start_members(self, annotations):
        issuers = json.loads(self.relocated(annotations["folkmoot/issuers"]))
        # This address exists only in a pod. Without it, the members use the discovery document.
        del issuers["issuers"][0]["keys-url"]
        self.replace("issuers.json", json.dumps(issuers))
        self.replace("users.json", self.relocated(annotations["folkmoot/users"]))
        for user in "root", "agent":
            self.replace(f"passwords/{user}", "password")
        self.replace("kubernetes/token", self.cluster.kubectl("create", "token", "member"))
        shutil.copy(self.site.folder / "apiserver.crt", self.site.folder / "kubernetes/ca.crt")

        # An election could fail a call for another reason than a login.
        flags = ["--issuers-file=issuers.json", "--auth-file=users.json", "--bcrypt-cost=4", "--election-timeout=5000"]
        self.members = self.site.cluster(3, flags=flags)
        for member in self.members:
            member.flags.append(f"--audit-log=audit-{member.name}.log")
        start_all(self.members)
        self.endpoints = ",".join(member.url for member in self.members)
        self.as_root("role", "add", "shop")
        self.as_root("role", "permit", "shop", "--lock=shop")

    def start_agent(self, pod):
        variables = {one["name"]: self.relocated(one["value"]) for one in pod["containers"][0]["env"] if "value" in one}
        variables["FOLKMOOT_ENDPOINTS"] = self.endpoints
        (volume,) = (volume for volume in pod["volumes"] if volume["name"] == "account")
        self.projection = volume["projected"]["sources"][0]["serviceAccountToken"]
        self.rotate_agent_token()

        self.agent_address = self.site.address()
        listeners = ["--dns-listen=off", "--xds-listen=off", f"--http-listen={self.agent_address}"]
        self.site.spawn(FOLKMOOT, "agent", *listeners, log=self.site.folder / "agent.log", env=variables)
        self.check_agent("first")

    def start_service(self):
        self.first_token = self.rotate_service_token()
        variables = {"FOLKMOOT_ENDPOINTS": self.endpoints, "FOLKMOOT_USER": "k8s", "FOLKMOOT_PASSWORD_FILE": "shop"}
        self.service_log = self.site.folder / "service.log"
        program = ROOT / "testing/e2e/operations/lock_holder.py"
        self.service = self.site.spawn(os.environ["SDK_PYTHON"], program, log=self.service_log, env=variables)
        self.check_service()

    def relocated(self, text):
        return text.replace("/etc/folkmoot", str(self.site.folder))

    def replace(self, name, text):
        """Replaces a file in one step, and returns its text."""
        path = self.site.folder / name
        path.parent.mkdir(exist_ok=True)
        path.with_suffix(".next").write_text(text)
        path.with_suffix(".next").rename(path)
        return text

    def token(self, account, audience="folkmoot"):
        flags = [f"--audience={audience}", f"--duration={TOKEN_SECONDS}s"]
        return self.cluster.kubectl("create", "token", account, *flags).strip()

    def rotate_service_token(self):
        return self.replace("shop", self.token("shop"))

    def rotate_agent_token(self):
        token = self.token(self.agent_account, self.projection["audience"])
        return self.replace(f"account/{self.projection['path']}", token)

    def rotate_key(self):
        """Restarts the API server with a new signing key of the other type. It also publishes the previous key."""
        name = f"accounts-{len(self.keys)}.key"
        command = "genrsa" if len(self.keys) % 2 else "ecparam -genkey -noout -name prime256v1"
        self.site.run(*command.split(), "-out", name, program="openssl")
        self.keys.insert(0, name)
        self.cluster.start_api_server(self.cluster.url, self.keys[:2])

    def as_root(self, *words):
        return self.members[0].run("--user=root:password", *words)

    def log_in(self, token):
        return self.members[0].call("auth/authenticate", name="k8s", password=token)["token"]

    def logins(self, account):
        """Returns the number of successful logins in the audit logs."""
        # The last line may be incomplete.
        lines = [line for log in self.site.folder.glob("audit-*.log") for line in log.read_text().split("\n")[:-1]]
        logins = [json.loads(line) for line in lines if '"Authenticate"' in line]
        return sum(one.get("allowed", False) and f"k8s:{SUBJECT}{account}" in one.values() for one in logins)

    def writes(self):
        output = self.service_log.read_text()
        assert not self.service.poll(), output[-2000:]
        return sum(map(str.isdigit, output.splitlines()))

    def check_service(self):
        goal = self.writes() + WRITES_PER_STEP
        until(lambda: self.writes() >= goal)

    def stop_service(self):
        self.replace("stop", "")
        assert self.service.wait(HANG_SECONDS) == 0, self.service_log.read_text()[-2000:]

    def agent_page(self, path):
        with urllib.request.urlopen(f"http://{self.agent_address}{path}", timeout=HANG_SECONDS) as response:
            return response.read().decode()

    def check_agent(self, service):
        """Checks that the agent receives a new service."""
        self.as_root("put", f"services/default/{service}/1", '{"Addr": "10.1.2.3:80"}')
        until(lambda: f'"{service}"' in self.agent_page("/v1/catalog/services"))

    def etcdctl(self, token, *words):
        """Returns a command line of etcd's own tool."""
        folder = run(ROOT / "scripts/setup", "which-etcd-tools").strip()
        return [f"{folder}/etcdctl", f"--endpoints={self.endpoints}", "--user=k8s", f"--password={token}", *words]


def check_etcdctl(store):
    token = store.token("shop")
    run(*store.etcdctl(token, "put", "shop/by-etcdctl", "written"))
    assert "written" in run(*store.etcdctl(token, "get", "shop/by-etcdctl"))
    assert f"k8s:{SUBJECT}shop" in store.as_root("history", "shop/by-etcdctl")
    with pytest.raises(OSError, match="permission denied"):
        run(*store.etcdctl(token, "put", "other", "written"))

    for wrong, reason in (store.token("stranger"), "rule"), (store.token("shop", store.cluster.url), "audience"):
        with pytest.raises(OSError, match=f"Error: .*{reason}"):
            run(*store.etcdctl(wrong, "get", "shop/by-etcdctl"))


def test_rotations_of_tokens_and_keys_fail_no_call_and_lose_no_lock(site):
    store = Installation(site)
    rotators = {"shop": store.rotate_service_token, store.agent_account: store.rotate_agent_token}
    tokens = {account: rotate() for account, rotate in rotators.items()}
    key_ids = set()

    for rotation in range(TOKEN_ROTATIONS):
        if rotation in KEY_ROTATIONS:
            store.rotate_key()
            store.replace("kubernetes/token", store.cluster.kubectl("create", "token", "member"))

        for account, rotate in rotators.items():
            # A login outlasts this test, so a logout must end it. The test logs in with the old token for that, and
            # the service is thus the first to present a new key.
            before = store.logins(account)
            login = store.log_in(tokens[account])
            tokens[account] = rotate()
            store.members[0].call("folkmoot/logins/logout", login)
            until(lambda: store.writes() and store.logins(account) >= before + 2)

        store.check_service()
        store.check_agent(f"after-{rotation}")
        key_ids.add(decoded(tokens["shop"])["kid"])

    store.stop_service()
    assert len(key_ids) == 1 + len(KEY_ROTATIONS)
    for account in rotators:
        print(f"{account}: {store.logins(account) - TOKEN_ROTATIONS} logins")
    print(f"{TOKEN_ROTATIONS} tokens, {len(KEY_ROTATIONS)} keys, {store.writes()} writes: no failed call, no lost lock")

    # The key of the first token is withdrawn, so the service cannot have used that token throughout.
    with pytest.raises(ErrorResponse, match="key"):
        store.log_in(store.first_token)
    check_etcdctl(store)


def test_a_login_ends_with_its_token_and_continues_with_the_next_while_the_issuer_is_down(site):
    store = Installation(site)
    end = decoded(store.first_token)["exp"]
    login = store.log_in(store.first_token)
    # etcdctl keeps its first password.
    command = store.etcdctl(store.first_token, "watch", "shop/count")
    watch = site.spawn(*command, log=site.folder / "watch.log", stdout=subprocess.DEVNULL)

    def read():
        store.members[0].call("kv/range", login, key=b64("shop/count"))

    def work_until(moment):
        while time.time() < moment:
            store.check_service()
            read()

    # A kubelet replaces a token after four fifths of its lifetime. The agent gets its new one too late.
    work_until(end - TOKEN_SECONDS / 5)
    store.rotate_service_token()
    late_token = store.token(store.agent_account)
    store.cluster.api_server.kill()
    work_until(end - HANG_SECONDS)
    assert watch.poll() is None
    before = store.logins("shop")

    until(lambda: store.writes() and time.time() > end and store.logins("shop") > before, 2 * HANG_SECONDS)
    until(lambda: watch.poll() is not None)
    print(f"the watch of etcdctl has ended {time.time() - end:.1f} s after its token")
    with pytest.raises(ErrorResponse, match="invalid auth token"):
        read()
    with pytest.raises(ErrorResponse, match="expired"):
        store.log_in(store.first_token)

    until(lambda: 'view_stale{namespace="default"} 1' in store.agent_page("/metrics"))
    assert "first" in store.agent_page("/v1/catalog/services")
    store.replace("account/token", late_token)
    store.check_agent("late")

    # The lease of the lock would have expired by then, if its keepalives had ended with the login.
    while time.time() < end + HANG_SECONDS / 2:
        store.check_service()
    store.stop_service()
    print(f"{store.writes()} writes across the end of a token: no failed call, no lost lock")
