"""Plays ten everyday incidents through Prometheus. Each must page once, and show its cause and its start."""

import contextlib
import json
import re
import shlex
import shutil
import string
import time
from dataclasses import dataclass, field

import pytest
from harness import ROOT, start_all, until
from incidents import FOREVER, SECRET, checked_by, reader_has
from production import NODE, POLL_SECONDS, SPEEDUP, Production, Prometheus

pytestmark = pytest.mark.nightly

DAY = 86400
TOKEN_LIFETIME_SECONDS = 20 * DAY
TOKEN_QUIET_SECONDS = TOKEN_LIFETIME_SECONDS * 3 // 4
# From the creation of the token to its warning. The cluster and Prometheus start in this time.
SETUP_SECONDS = 45
AGENT_TTL_SECONDS = 15
QUEUE_THRESHOLD_SECONDS = 15 * 60 // SPEEDUP
DISK_BYTES = 512 << 20
# Between the reserve, which is an eighth of the disk, and twice as much. The member takes up to 40 MiB of it.
NEARLY_FULL_FREE_BYTES = 124 << 20
# A start may be the last sign of life before the incident, or wait for a process on a busy machine.
EARLY_SECONDS_MAX = 2
LATE_SECONDS_MAX = 8
# A member that dies within 10 s of its restart continues that outage.
RECOVERY_SECONDS = 30
PAGE_SECONDS_MAX = 180
TOKEN_PAGE_SECONDS_MAX = 3600 // SPEEDUP + 60


@dataclass
class Incident:
    """What the person on call must see. Create it at the moment when the trouble begins."""

    alert: str
    kind: str
    subject: str
    causes: list[str]
    """Parts of the cause."""
    labels: str | None = None
    """Selects the alert, unless its subject does."""
    delay: float = 0
    """Seconds until the store can know, such as the TTL of a killed process."""
    began: float = field(default_factory=time.time)
    starts: set[int] = field(default_factory=set)
    """Each start that a list has shown."""
    faults: list[str] = field(default_factory=list)

    @property
    def selector(self):
        labels = f'subject="{self.subject}"' if self.labels is None else self.labels
        return f'alertname="{self.alert}",{labels}'

    def check_list(self, place, problems):
        found = [each for each in problems if (each["kind"], each["subject"]["name"]) == (self.kind, self.subject)]
        if len(found) != 1:
            self.faults.append(f"{place} lists it {len(found)} times")
            return

        [problem] = found
        if not all(part in problem["cause"] for part in self.causes):
            self.faults.append(f"{place} has the cause: {problem['cause']}")
        self.starts.add(problem["since_ms"] or 0)

    def check_start(self):
        offsets = [round(start / 1000 - self.began, 3) for start in sorted(self.starts)]
        if len(offsets) != 1 or not -EARLY_SECONDS_MAX <= offsets[0] <= self.delay + LATE_SECONDS_MAX:
            self.faults.append(f"its start is off by {offsets} s")

    def check_alert(self, prometheus):
        if not prometheus.is_firing(self.selector):
            self.faults.append(f"{self.alert} is not firing")
        activations = prometheus.activations(self.selector, since=self.began)
        if len(activations) != 1:
            self.faults.append(f"{self.alert} began {len(activations)} times")


def repeat(store, arguments, pause_seconds):
    """Runs a command again whenever it ends. Its arguments may use the number of the round, `$round`."""
    command = shlex.join([store.site.folkmoot, *store.flags])
    loop = f"while :; do round=$((round + 1)); {command} {arguments}; sleep {pause_seconds}; done"
    store.site.spawn("sh", "-c", loop, log=store.site.folder / "applications.log")


def crash_loop(production):
    store = production.add_user("cart", "--register=default/cart")
    repeat(store, "registry register cart 127.0.0.1:1 -- sh -c 'sleep 2; exit 3'", pause_seconds=3)
    return Incident("FolkmootApplicationDown", "service-flapping", "cart", ["status 3"], delay=2)


def failing_health_check(production):
    store = production.add_user("payments", "--register=default/payments")
    health = store.touch("payments-health")
    store.register("payments", *checked_by(health))
    until(lambda: "UP" in store.run("registry", "list", "payments"))
    health.unlink()
    return Incident("FolkmootApplicationDown", "service-down", "payments", ["status 2"], delay=1)


def bad_release(production):
    store = production.add_user("shop", "--config-report=shop")
    production.operator.run("config", "set", "shop", "pool", 10)
    script = 'test "$APP_POOL" != 0 && exec sleep 3600'
    store.start("config", "exec", "shop", "--prefix=APP_", "--id=shop-1", "--min-uptime=1s", "--", "sh", "-c", script)
    reader_has(store, "shop", "current")
    production.operator.run("config", "set", "shop", "pool", 0)
    return Incident("FolkmootApplicationProblem", "release-rejected", "shop", ["shop-1", "release 2"])


def hung_leader(production):
    store = production.add_user("scheduler", "--lead=scheduler")
    progress = store.touch("scheduler-progress")
    check = [f"--check-command=cp {progress} scheduler-checked", "--check-interval=1s", "--start-timeout=3s"]
    store.start("elect", "scheduler", "host-a", *check, "--", *FOREVER)
    until((store.site.folder / "scheduler-checked").exists)
    progress.unlink()
    return Incident("FolkmootApplicationDown", "election-flapping", "scheduler", ["health check failed"], delay=3)


def skipped_ticks(production):
    store = production.add_user("report", "--job=report")
    store.start("every", "report", "5s", "--", "sleep", "12")
    return Incident("FolkmootApplicationProblem", "job-skips-ticks", "report", ["runs take longer"], delay=10)


def growing_queue(production):
    store = production.add_user("mail", "--queue=mail")
    production.operator.run("problems", "threshold", "queue-old-message", f"{QUEUE_THRESHOLD_SECONDS}s")
    store.run("put", ".folkmoot/recipes/mail/queue", "")
    repeat(store, f"put mail/items/$round {SECRET}", pause_seconds=10)
    return Incident("FolkmootApplicationProblem", "queue-old-message", "mail", ["messages", "no consumer"])


def dead_agent(production):
    production.agent.kill()
    return Incident("FolkmootAgentDown", "host-down", NODE, ["agent", "api, web"], delay=AGENT_TTL_SECONDS)


def dead_member(member):
    member.kill()
    return Incident("FolkmootMemberDown", "member-down", member.name, [member.name], f'instance="{member.endpoint}"')


def mount_small_disk(member):
    """Gives a member a disk of its own, which outlasts its restarts. Returns a path to that disk."""
    site = member.site
    disk = site.folder / "disk"
    disk.mkdir()
    script = f"mount -t tmpfs -o size={DISK_BYTES} none disk && touch mounted && exec sleep 3600"
    holder = site.spawn("unshare", "-rm", "sh", "-c", script, log=member.log)
    until((site.folder / "mounted").exists)

    enter = ["nsenter", f"--target={holder.pid}", "--user", "--mount", "--preserve-credentials", "--wd"]
    member.program = [*enter, member.program]
    member.data_dir = disk / "data"
    return f"/proc/{holder.pid}/root{disk}"


def nearly_full_disk(member, disk):
    member.site.run("-l", shutil.disk_usage(disk).free - NEARLY_FULL_FREE_BYTES, f"{disk}/filler", program="fallocate")
    return Incident("FolkmootDiskNearlyFull", "disk", member.name, ["disk", "MB left"], f'instance="{member.endpoint}"')


@contextlib.contextmanager
def in_the_past(site, seconds):
    """Sets the clock back for the processes that start meanwhile."""
    # libfaketime crashes in the binary's allocator.
    lines = site.run(f"{seconds} seconds ago", "env", program="datefudge").splitlines()
    variables = dict(line.split("=", 1) for line in lines if line.startswith(("LD_", "DATEFUDGE")))
    site.env.update(variables)
    yield
    for name in variables:
        del site.env[name]


def expiring_token(production):
    production.operator.run("token", "create", "pipeline", "--role=agent", f"--expires-in={TOKEN_LIFETIME_SECONDS}s")
    began = time.time() + SETUP_SECONDS
    return Incident("FolkmootApiTokenExpires", "token-expiry", "", ["pipeline expires"], labels="", began=began)


def wait_for_pages(prometheus, incidents, seconds):
    """Waits until each incident pages, or is older than `seconds`. One that stays silent must not hide the others."""
    for incident in incidents:
        while not prometheus.is_firing(incident.selector):
            if time.time() > incident.began + seconds:
                incident.faults.append(f"no page within {seconds} s")
                break
            time.sleep(POLL_SECONDS)


def check_lists(production, consoles, incidents):
    """Checks each incident in each list, and returns the problems that belong to none of them."""
    lists = {place: production.problems_in_console(url) for place, url in consoles.items()}
    lists["folkmoot problems"] = production.operator.problems()
    for place, problems in lists.items():
        for incident in incidents:
            incident.check_list(place, problems)

    expected = {(incident.kind, incident.subject) for incident in incidents}
    listed = [problem for problems in lists.values() for problem in problems]
    return [problem for problem in listed if (problem["kind"], problem["subject"]["name"]) not in expected]


def empty_panels(prometheus):
    """Runs each query of the dashboard, and returns those that show nothing, although this cluster has data."""
    text = (ROOT / "deploy/grafana-dashboard.json").read_text()
    variables = {"job": "folkmoot", "agent_job": "folkmoot-agent", "instance": ".*", "__rate_interval": "1m"}
    panels = json.loads(string.Template(text).safe_substitute(variables))["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    # A panel shows a period. That matters for the agent, which has data only until it is killed.
    empty = [query for query in queries if not prometheus.query(f"last_over_time(({query})[30m:5s])")]
    return [query for query in empty if re.search("folkmoot_(problems|agent|certificate|api_token|queue|job)", query)]


def test_ten_incidents_page_once_and_keep_their_cause_and_start_through_a_rolling_restart(site):
    # Only a token that is weeks old raises an alert, so the cluster is set up that long ago.
    with in_the_past(site, TOKEN_QUIET_SECONDS - SETUP_SECONDS):
        production = Production(site)
        small = production.members[0]
        disk = mount_small_disk(small)
        token = expiring_token(production.start())
    for member in production.members:
        member.stop()
    start_all(production.members)
    production.start_agent("api", "web")
    consoles = {"folkmoot console": production.start_console(), "a member's console": small.url}
    prometheus = Prometheus(production)

    causes = [growing_queue, skipped_ticks, crash_loop, failing_health_check, bad_release, hung_leader, dead_agent]
    incidents = [cause(production) for cause in causes]
    incidents.append(nearly_full_disk(small, disk))
    wait_for_pages(prometheus, incidents, PAGE_SECONDS_MAX)
    incidents.append(token)
    other_problems = check_lists(production, consoles, incidents)

    # A member dies only afterwards, because each restart would otherwise cost the quorum.
    production.restart_members()
    time.sleep(RECOVERY_SECONDS)
    victims = [member for member in production.raft_leader_last() if member is not small]
    death = dead_member(victims[-1])
    incidents.append(death)
    wait_for_pages(prometheus, [death], PAGE_SECONDS_MAX)
    wait_for_pages(prometheus, [token], TOKEN_PAGE_SECONDS_MAX)
    other_problems += check_lists(production, consoles, incidents)

    # Only root may learn the names of tokens.
    guest = production.add_user("guest", "--discover=default")
    assert ("token-expiry", "") not in guest.kinds()

    print()
    for problem in production.operator.problems():
        print(f"{problem['kind']} {problem['subject']['name']}: {problem['cause']}")
    for incident in incidents:
        incident.check_alert(prometheus)
        incident.check_start()
        print(f"{incident.kind}: {'; '.join(incident.faults) or incident.alert}")
    passed = [incident for incident in incidents if not incident.faults]
    print(f"incidents that fire an alert, with the right cause and start: {len(passed)} of {len(incidents)}")

    # The other members also report that they can't reach the dead one.
    selectors = ['alertname="FolkmootPeerDisconnected"', *(incident.selector for incident in incidents)]
    expected_alerts = [alert for selector in selectors for alert in prometheus.fired(selector)]
    other_alerts = [alert for alert in prometheus.fired() if alert not in expected_alerts]
    print(f"other alerts: {other_alerts}\nother problems: {other_problems}")
    assert len(passed) == len(incidents)
    assert not other_alerts
    assert not other_problems
    assert empty_panels(prometheus) == []


def test_a_stale_agent_pages_and_a_failed_scrape_is_no_lost_quorum(site):
    production = Production(site).start()
    production.start_agent("api")
    prometheus = Prometheus(production)

    # Prometheus reads its certificate for each new connection.
    for suffix in "pem", "key":
        shutil.copy(site.folder / f"{production.members[0].name}-peer.{suffix}", site.folder / f"prometheus.{suffix}")
    production.operator.run("user", "delete", "agent")
    production.restart_members()

    alerts = ["FolkmootNoMemberScraped", "FolkmootAgentStale"]
    for alert in alerts:
        selector = f'alertname="{alert}"'
        until(lambda selector=selector: prometheus.is_firing(selector) or time.sleep(POLL_SECONDS), PAGE_SECONDS_MAX)
    for alert in "FolkmootNoQuorum", "FolkmootMemberDown":
        assert not prometheus.is_firing(f'alertname="{alert}"')
