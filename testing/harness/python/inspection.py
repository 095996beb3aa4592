"""Asks `folkmoot inspect` and the shipped alert rules what they make of running members."""

import json
import subprocess
import time
from typing import Any

from harness import HANG_SECONDS, ROOT, Member, until

EXIT_CODES = {"sound": 0, "failed": 1, "degraded": 3}


def run_inspect(member: Member, *flags: str) -> subprocess.CompletedProcess[str]:
    """Runs `inspect` once, with JSON output."""
    command = [member.site.folkmoot, "inspect", "-w", "json", "--endpoints", member.endpoint, *flags]
    site = member.site
    return subprocess.run(command, cwd=site.folder, env=site.env, capture_output=True, text=True, timeout=HANG_SECONDS)


def expect(member: Member, verdict: str, checks: str = "", *flags: str) -> str:
    """Waits until `inspect` reports exactly these checks, and returns their problems as one text."""

    def attempt() -> Any:
        done = run_inspect(member, *flags)
        if not done.stdout:
            raise OSError(done.stderr)
        report = json.loads(done.stdout)
        assert done.returncode == EXIT_CODES[report["verdict"]]
        if {found["check"] for found in report["attention"]} != set(checks.split()):
            raise OSError(report["attention"])
        return report

    report = until(attempt)
    assert report["verdict"] == verdict
    return "\n".join(found["problem"] for found in report["attention"])


def firing(*members: Member, days_later: float = 0) -> set[str]:
    """Returns the alerts that Prometheus raises if the current metrics of the members stay for 90 minutes."""
    site = members[0].site
    series = []
    for member in members:
        target = f'job="folkmoot",instance="{member.name}"'
        for line in member.request("/metrics").decode().splitlines():
            if not line.startswith(("folkmoot_", "etcd_")) or "_bucket{" in line or "last_success" in line:
                continue
            selector, _, text = line.rpartition(" ")
            name, _, labels = selector.rstrip("}").partition("{")
            # The clock of promtool begins at 0.
            value = float(text) - (time.time() + days_later * 86400 if "_timestamp_" in name else 0)
            series.append({"series": f"{name}{{{target},{labels}}}", "values": f"{value:f}+0x20"})

    # promtool prints the result of a query only if it is unexpected, so none is expected.
    query = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"}) or vector(0)', "eval_time": "90m"}
    test = {"interval": "5m", "input_series": series, "promql_expr_test": [query]}
    suite = {"rule_files": [str(ROOT / "deploy/alerts.yaml")], "evaluation_interval": "5m", "tests": [test]}
    (site.folder / "alerts.json").write_text(json.dumps(suite))
    output = site.run("test", "rules", "alerts.json", program="promtool", fails=True)
    assert "got:" in output, output
    return {part.partition('"')[0] for part in output.split('alertname="Folkmoot')[1:]}
