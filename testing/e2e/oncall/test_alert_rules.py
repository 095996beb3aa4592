"""Plays generated series through the shipped alert rules, in the virtual time of promtool."""

import json
import random
import re
import subprocess
from collections import defaultdict

from harness import ROOT

RULES = ROOT / "deploy/alerts.yaml"
RUNBOOK = "https://github.com/folkmoot/folkmoot/blob/main/docs/reference/alerts.md"
SCRAPES_PER_MINUTE = 4
MINUTES = 20
SCRAPES = MINUTES * SCRAPES_PER_MINUTE
OUTAGES = [("service-lost", "critical"), ("service-down", "critical"), ("service-flapping", "critical")]
WARNINGS = [("service-below-minimum", "warning"), ("service-flapping", "warning")]


def problem(kind, severity, subject_kind="service", subject="api", member=0):
    labels = f'kind="{kind}",severity="{severity}",subject="{subject}",subject_kind="{subject_kind}"'
    return f'folkmoot_problems{{job="folkmoot",instance="{member}",{labels}}}'


def scraped(*histories):
    """Returns the values by series. A history has the series of each scrape, or None."""
    values = defaultdict(lambda: ["stale"] * SCRAPES)
    for history in histories:
        for scrape, series in enumerate(history[:SCRAPES]):
            if series:
                values[series][scrape] = "1"
    return {series: " ".join(samples) for series, samples in values.items()}


def case(values, query, minutes, wanted):
    samples = [{"labels": labels, "value": value} for labels, value in wanted.items()]
    return {
        "interval": "15s",
        "input_series": [{"series": series, "values": text} for series, text in values.items()],
        "promql_expr_test": [{"expr": query, "eval_time": f"{minute}m", "exp_samples": samples} for minute in minutes],
    }


def firing(values, minutes, **counts):
    wanted = {f'{{alertname="Folkmoot{name}"}}': count for name, count in counts.items()}
    return case(values, 'count by (alertname) (ALERTS{alertstate="firing"})', minutes, wanted)


def check(folder, *cases):
    suite = folder / "suite.json"
    suite.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "15s", "tests": cases}))
    subprocess.run(["promtool", "test", "rules", suite], check=True)


def test_an_alert_fires_on_time_and_stays_through_changes_of_symptom_and_of_member(tmp_path):
    def history(seed, symptoms):
        generator = random.Random(seed)
        scrapes = []
        while len(scrapes) < SCRAPES:
            series = problem(*generator.choice(symptoms), subject=seed, member=generator.randrange(3))
            scrapes += [series] * generator.randint(1, 6) + [None] * generator.randint(0, 6)
        return scrapes

    outages = [history(seed, OUTAGES) for seed in range(20)]
    warnings = [history(seed, WARNINGS) for seed in range(20, 30)]
    values = scraped(*outages, *warnings)
    check(tmp_path, firing(values, range(3, MINUTES), ApplicationDown=20, ApplicationProblem=10))


def test_no_rhythm_of_severities_prevents_an_alert(tmp_path):
    def history(critical, warning):
        name = f"{critical}-{warning}"
        turn = [problem(*OUTAGES[0], subject=name)] * critical + [problem(*WARNINGS[0], subject=name)] * warning
        return turn * SCRAPES

    histories = [history(critical, warning) for critical in range(1, 11) for warning in range(1, 11)]
    query = 'count(count by (subject) (max_over_time(ALERTS{alertstate="firing"}[5m])))'
    check(tmp_path, case(scraped(*histories), query, [5], {"{}": len(histories)}))


def test_a_problem_that_is_over_within_a_minute_fires_nothing(tmp_path):
    check(tmp_path, firing(scraped([problem(*OUTAGES[0])] * SCRAPES_PER_MINUTE), range(6)))


def test_the_summary_names_the_current_symptom(tmp_path):
    history = [problem(*OUTAGES[0])] * 2 + [problem(*OUTAGES[2])] * SCRAPES
    alert = {
        "exp_labels": {"job": "folkmoot", "severity": "critical", "subject": "api", "subject_kind": "service"},
        "exp_annotations": {
            "summary": "service api: service-flapping, run folkmoot problems",
            "runbook_url": f"{RUNBOOK}#folkmootapplicationdown",
        },
    }
    wanted = {"alertname": "FolkmootApplicationDown", "eval_time": "3m", "exp_alerts": [alert]}
    check(tmp_path, firing(scraped(history), [3], ApplicationDown=1) | {"alert_rule_test": [wanted]})


def test_each_environment_has_its_own_alert_which_names_it(tmp_path):
    def alert(environment, kind):
        labels = {"job": "folkmoot", "severity": "critical", "subject": "api", "subject_kind": "service"}
        place, option = (f" in environment {environment}", f" --environment {environment}") if environment else ("", "")
        return {
            "exp_labels": labels | ({"environment": environment} if environment else {}),
            "exp_annotations": {
                "summary": f"service api{place}: {kind}, run folkmoot problems{option}",
                "runbook_url": f"{RUNBOOK}#folkmootapplicationdown",
            },
        }

    kinds = {"": "service-lost", "prod": "service-down", "staging": "service-flapping"}
    series = [problem(kind, "critical").replace("{", f'{{environment="{name}",') for name, kind in kinds.items()]
    values = dict.fromkeys([one.replace('environment="",', "") for one in series], f"1x{SCRAPES}")
    alerts = [alert(name, kind) for name, kind in kinds.items()]
    wanted = {"alertname": "FolkmootApplicationDown", "eval_time": "3m", "exp_alerts": alerts}
    check(tmp_path, firing(values, [3], ApplicationDown=len(kinds)) | {"alert_rule_test": [wanted]})


def test_hosts_and_the_cluster_page_once(tmp_path):
    runbook = (ROOT / "docs/reference/alerts.md").read_text()
    alerts = dict(re.findall(r"(?m)^\| `([\w-]+)` \| (?:failed|degraded) \|.*\| (.+) \|$", runbook))
    # Only a client with several endpoints can see this one.
    assert [kind for kind, names in alerts.items() if names == "–"] == ["other-cluster"]

    series = [problem(kind, severity, "store", kind) for kind in alerts for severity in ("warning", "critical")]
    values = dict.fromkeys([*series, problem("host-down", "critical", "host")], f"1x{SCRAPES}")
    check(tmp_path, firing(values, [6], AgentDown=1, ClusterProblem=list(alerts.values()).count("ClusterProblem")))


def test_one_restart_of_a_member_resets_no_alert_and_a_crash_loop_fires_one(tmp_path):
    target = '{job="folkmoot",instance="a"}'
    restart = {
        f"process_start_time_seconds{target}": "1x10 stale _x3 2x20",
        f"folkmoot_disk_free_bytes{target}": "1x10 stale _x3 1x20",
        f"folkmoot_disk_reserved_bytes{target}": "1x10 stale _x3 1x20",
    }
    loop = {f"process_start_time_seconds{target}": "1 stale 2 stale 3 stale 4 stale 5"}
    check(tmp_path, firing(restart, [5], DiskNearlyFull=1), firing(loop, [3], MemberRestarts=1))


def test_a_failed_scrape_is_no_outage_of_the_cluster(tmp_path):
    def members(*states):
        """A state is None if the member can't be scraped, and else whether it has a leader."""
        values = {}
        for number, has_leader in enumerate(states):
            target = f'{{job="folkmoot",instance="{number}"}}'
            values[f"up{target}"] = f"{int(has_leader is not None)}x{SCRAPES}"
            if has_leader is not None:
                values[f"etcd_server_has_leader{target}"] = f"{int(has_leader)}x{SCRAPES}"
        return values

    check(
        tmp_path,
        firing(members(None, None, None), [5], NoMemberScraped=1),
        firing(members(None, None, True), [5], MemberDown=2),
        firing(members(None, None, False), [5], MemberDown=2, NoQuorum=1, NoLeader=1),
    )


def test_an_agent_that_is_cut_off_pages_unless_it_catches_up_soon(tmp_path):
    age = 'folkmoot_agent_view_age_seconds{job="gateways",instance="a",namespace="default"}'
    check(tmp_path, firing({age: f"0+15x{SCRAPES}"}, [4, 16], AgentStale=1), firing({age: "0+15x8 0x30"}, range(8)))
