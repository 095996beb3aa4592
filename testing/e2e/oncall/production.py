"""Three members with TLS and logins, an agent and Prometheus, set up as the guides show it for your own CA."""

import json
import re
import ssl
import time
import urllib.parse

from browser import console, new_browser
from harness import HANG_SECONDS, HOST, ROOT, form_cluster, start_all, until
from incidents import Store

SPEEDUP = 10
"""Divides every duration in the alert rules and in the scrape configuration."""
PASSWORD = "secret"
NODE = "host-7"
POLL_SECONDS = 1

# The alerts on latency must not depend on a disk that other tests share.
_MEMBER_FLAGS = ["--problem-metrics=subjects", "--bcrypt-cost=4", "--unsafe-no-fsync"]
_AGENT_TOKEN = "0123456789abcdef0123456789abcdef"
_DURATION = re.compile(r"(for: |interval: |offset |\[|:(?=\w+\]))(\d+)([smhd])\b")
_UNIT_SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_WHOLE_TEST = "[1h]"
_DOWNTIME_SECONDS = 30 / SPEEDUP


def example(page, heading):
    """Returns the first script or configuration below a heading of a guide."""
    section = (ROOT / "docs/guides" / page).read_text().partition(f"## {heading}\n")[2]
    return re.search(r"```(?:sh|yaml)\n(.*?)```", section, re.S)[1]


def sped_up(text):
    def shorten(match):
        seconds = int(match[2]) * _UNIT_SECONDS[match[3]]
        return f"{match[1]}{seconds * 1000 // SPEEDUP}ms"

    return _DURATION.sub(shorten, text)


class Production:
    """The members and the agent. Nothing runs before `start`."""

    def __init__(self, site, program=None):
        self.site = site
        self.members = site.cluster(3, program, flags=_MEMBER_FLAGS)
        self.operator = self._login("root")
        self.agent = None
        self.agent_address = site.address()

        self._issue_certificates()
        for variable, file in ("CACERT", "clients-ca.pem"), ("CERT", "alice.pem"), ("KEY", "alice.key"):
            site.env[f"FOLKMOOT_{variable}"] = str(site.folder / file)
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.load_verify_locations(site.folder / "clients-ca.pem")
        self.tls.load_cert_chain(site.folder / "alice.pem", site.folder / "alice.key")

        for member in self.members:
            member.tls = self.tls
            member.peer = member.peer.replace("http:", "https:")
            member.flags += [f"--cert-file={member.name}.pem", f"--key-file={member.name}.key"]
            member.flags += ["--trusted-ca-file=clients-ca.pem", "--client-cert-auth"]
            member.flags += [f"--peer-cert-file={member.name}-peer.pem", f"--peer-key-file={member.name}-peer.key"]
            member.flags += ["--peer-trusted-ca-file=members-ca.pem", "--peer-client-cert-auth"]
        form_cluster(self.members)

    def _issue_certificates(self):
        script = [example("security.md", "Your own CA"), "sign prometheus clients"]
        script.append(f"sign agent clients IP:{HOST}")
        for member in self.members:
            script += [f"sign {member.name} clients IP:{HOST}", f"sign {member.name}-peer members IP:{HOST}"]
        self.site.run("-ec", "\n".join(script), program="sh")

    def _login(self, user):
        store = Store(*self.members)
        store.flags.append(f"--user={user}:{PASSWORD}")
        return store

    def start(self):
        start_all(self.members)
        self.members[0].run("user", "add", f"root:{PASSWORD}")
        self.members[0].run("auth", "enable")
        self.add_user("agent", "--register=default", "--register=default.nodes")
        return self

    def add_user(self, name, *permissions):
        """Adds a user and a role with these flags of `role permit`, and returns the store as that user sees it."""
        self.operator.run("role", "add", name)
        self.operator.run("role", "permit", name, *permissions)
        self.operator.run("user", "add", f"{name}:{PASSWORD}")
        self.operator.run("user", "grant-role", name, name)
        return self._login(name)

    def start_agent(self, *services):
        folder = self.site.folder / "services"
        folder.mkdir(exist_ok=True)
        for name in services:
            (folder / f"{name}.json").write_text(json.dumps({"service": {"name": name, "port": 8080}}))
        (self.site.folder / "tokens").write_text(f"{_AGENT_TOKEN} read\n")

        flags = [f"--node={NODE}", f"--advertise-address={HOST}", "--data-dir=agent", f"--services-dir={folder}"]
        flags += [f"--http-listen={self.agent_address}", f"--dns-listen={self.site.address()}"]
        flags += [f"--xds-listen={self.site.address()}"]
        flags += ["--http-token-file=tokens", "--http-cert-file=agent.pem", "--http-key-file=agent.key"]
        self.agent = self._login("agent").start("agent", *flags)
        for name in services:
            self.operator.has_keys(f"services/default/{name}/")

    def start_console(self):
        """Starts `folkmoot console`, and returns its URL."""
        address = self.site.address()
        Store(*self.members).start("console", f"--listen={address}")
        return f"http://{address}"

    def problems_in_console(self, url):
        browser = new_browser(self.tls)
        console(url, "login", browser, user="root", password=PASSWORD)
        return console(url, "problems/list", browser, prefix="")["problems"]

    def raft_leader_last(self):
        return sorted(self.members, key=lambda member: b"\netcd_server_is_leader 1" in member.request("/metrics"))

    def restart_members(self, program=None):
        """Restarts one member at a time, as docs/guides/upgrades.md describes."""
        for member in self.raft_leader_last():
            member.stop()
            # A restart between two scrapes would not test the rules.
            time.sleep(_DOWNTIME_SECONDS)
            member.program = program or member.program
            member.start()


class Prometheus:
    """Runs with the guide's configuration and the shipped rules. Only addresses and durations differ."""

    def __init__(self, production):
        site = production.site
        self._address = site.address()
        self._browser = new_browser()
        self._targets = [*(member.endpoint for member in production.members), production.agent_address]

        targets = iter(self._targets)
        config = re.sub(r"10\.0\.0\.\d+:\d+", lambda _: next(targets), example("operations.md", "Monitoring"))
        (site.folder / "prometheus.yml").write_text(sped_up(config))
        (site.folder / "alerts.yaml").write_text(sped_up((ROOT / "deploy/alerts.yaml").read_text()))
        (site.folder / "prometheus.token").write_text(_AGENT_TOKEN)

        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={self._address}"]
        site.spawn("prometheus", *flags, log=site.folder / "prometheus.log")
        self.scrapes_all()

    def _get(self, path):
        with self._browser.open(f"http://{self._address}/api/v1/{path}", timeout=HANG_SECONDS) as response:
            return json.load(response)["data"]

    def query(self, expression):
        return self._get(f"query?query={urllib.parse.quote(expression)}")["result"]

    def scrapes_all(self):
        """Waits until all members and the agent are up."""
        until(lambda: len(self.query("up == 1")) == len(self._targets) or time.sleep(POLL_SECONDS))

    def fired(self, selector=""):
        """Returns the labels of the alerts that have ever fired."""
        groups = self._get("rules")["groups"]
        assert [rule for group in groups for rule in group["rules"] if rule["health"] != "ok"] == []
        return [series["metric"] for series in self.query(f'ALERTS{{alertstate="firing",{selector}}}{_WHOLE_TEST}')]

    def is_firing(self, selector):
        return bool(self.query(f'ALERTS{{alertstate="firing",{selector}}}'))

    def activations(self, selector, since):
        """Returns each time at which an alert became pending, from `since` on."""
        found = self.query(f"ALERTS_FOR_STATE{{{selector}}}{_WHOLE_TEST}")
        return {float(active_at) for series in found for at, active_at in series["values"] if at >= since}
