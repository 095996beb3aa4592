"""The process of one reader, through all its restarts."""

from __future__ import annotations

import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from journal import Journal, Life
from link import Link
from plan import DEFAULT_PERIOD, Plan, Reader
from pulse import Pulse

from harness import HOST, Member, Site

HERE = Path(__file__).resolve().parent
SLACK = 1.0
"""Seconds by which a program may be late. Its crashes, and its start without a check, then still lie in the check period."""
_EXIT_SECONDS = 0.2


@dataclass
class Stage:
    """The parts that all scenarios share."""

    member: Member
    pulse: Pulse
    service: Path
    node_sdk: Path
    logs: Path | None
    is_control: bool


class Instance:
    def __init__(self, reader: Reader, plan: Plan, stage: Stage, site: Site, journal: Journal) -> None:
        self.reader = reader
        self.name = reader.name
        self.folder = site.folder / reader.name
        self.link: Link | None = None
        self.process: subprocess.Popen[str] | None = None
        self.is_known = False
        """Whether the store has had a report of this life."""
        self.is_settled = False
        """Whether this life has completed its first check period."""
        self.is_cached = False
        """Whether the disk should have a good configuration."""
        self.stable_at_start: str | None = None
        """The value of the stable release at the start of this life."""

        self._period = plan.period
        self._exec_cache = "../cache" if plan.shares_cache else "cache"
        self._stage = stage
        self._site = site
        self._journal = journal
        self._starts = 0

    @property
    def life_name(self) -> str:
        return f"{self.name}{self._starts}"

    @property
    def life(self) -> Life:
        return self._journal.lives[self.life_name]

    def start(self, keeps_disk: bool = True) -> None:
        if not (keeps_disk and self.reader.has_cache):
            shutil.rmtree(self.folder, ignore_errors=True)
            self.is_cached = False
        self.folder.mkdir(exist_ok=True)
        (self.folder / "accident").unlink(missing_ok=True)
        self._starts += 1
        self.is_known = False
        self.is_settled = False

        namespace = self._site.folder.name
        port = self._site.port()
        variables = {
            "FOLKMOOT_ENDPOINTS": (self.link or self._stage.member).endpoint,
            "FOLKMOOT_INSTANCE_ID": self.name,
            "NAMESPACE": namespace,
            "NODE_SDK": self._stage.node_sdk,
            "SERVICE": self._stage.service,
            "JOURNAL": self._journal.path,
            "LIFE": self.life_name,
            "KIND": self.reader.kind,
            "PORT": port,
            # Seconds since the start of the program.
            "BOOT": self.reader.boot,
            "EARLY_CRASH": self._period / 5,
            "LATE_CRASH": self._period - SLACK - _EXIT_SECONDS,
            "SLACK": SLACK,
        }
        if self.reader.has_cache:
            variables["CACHE"] = "cache"

        self._journal.record(self.life_name, "launched", f"cached={self.is_cached}")
        command = ["env", "-C", self.folder, *self._command(namespace, port)]
        env = {name: str(value) for name, value in variables.items()}
        self.process = self._site.spawn(*command, log=self._site.folder / f"{self.life_name}.log", env=env)

    def _command(self, namespace: str, port: int) -> list[object]:
        match self.reader.kind:
            case "python":
                return [sys.executable, HERE / "reader.py"]
            case "node":
                return ["node", HERE / "reader.mjs"]
            case "render":
                return self._render(namespace)
            case _:
                return self._exec(namespace, port)

    def _render(self, namespace: str) -> list[object]:
        template = "{{ config('NAME').value }} {{ service('api', 'NAME') | length }}\n"
        (self.folder / "template").write_text(template.replace("NAME", namespace))

        reload = '"$SERVICE" reload file'
        flags = ["--check", '"$SERVICE" check "$FOLKMOOT_FILE"', "--reload", reload]
        if self.reader.has_cache:
            flags.append("--cache-dir=cache")
        if self._period != DEFAULT_PERIOD:
            flags += ["--interval=200ms", "--timeout=5s"]
        # After a reboot, the daemon starts from the file that it finds.
        return ["sh", "-c", f'{reload}; exec "$@"', "sh", self._site.folkmoot, "render", "template:file", *flags]

    def _exec(self, namespace: str, port: int) -> list[object]:
        checks = {"exec-http": [f"--check-http=http://{HOST}:{port}/"], "exec-tcp": [f"--check-tcp={HOST}:{port}"]}
        check = checks.get(self.reader.kind, [])
        flags = ["--prefix=APP_", *check]
        if self.reader.has_cache:
            flags.append(f"--cache-dir={self._exec_cache}")

        if self._stage.is_control:
            flags += ["--min-uptime=100ms", "--batch-percent=100"]
        elif self._period != DEFAULT_PERIOD:
            flags += [f"--min-uptime={self._period:g}s", "--kill-after=3s"]
            if check:
                flags.append(f"--start-timeout={3 * self._period:g}s")
        return [self._site.folkmoot, "config", "exec", namespace, *flags, "--", self._stage.service, "run"]
