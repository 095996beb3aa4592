#!/usr/bin/env python3
"""Follows docs/guides/tour.md as a reader would, and compares each command's output with the page.

usage: tour.py PATH-TO-FOLKMOOT FOLDER-OF-MAKE-TOUR

The commands run unchanged in one shell, in namespaces of their own, where the page's ports are free. The suite has run
`make tour` before. In the expected output, "…" matches any text within a line.
"""

import json
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../../harness/python"))
from commands import steps
from harness import ROOT, Failure, Site, exit_on_signals, until

PAGE = (ROOT / "docs/guides/tour.md").read_text()
SOURCES = [ROOT / "examples/tour" / name for name in ("shop.mjs", "prices.py", "haproxy.cfg")]
STORE = "127.0.0.1:2379"
# When the first process of these namespaces ends, the kernel kills all others.
UNSHARE = ["unshare", "--map-root-user", "--net", "--uts", "--pid", "--mount-proc", "--kill-child"]
# A reader repeats these until the services have caught up.
QUERIES = ("folkmoot service list", "folkmoot leader", "folkmoot job runs", "folkmoot get")
GATEWAY = "curl 127.0.0.1:8000"
CALLS = {("shop", "prices"), ("prices", "shop")}
LAST_SECTION = "Stop"
# The shell reports the end of a background job during any later command.
JOB_NOTICE = re.compile(r"^\w+: .*\d+ (Killed|Terminated) .*\n", re.M)


@dataclass
class Step:
    """A command of the page, and what it has printed."""

    section: str
    command: str
    output: str


class Shell:
    """The reader's second shell."""

    def __init__(self, site: Site) -> None:
        self.process = subprocess.Popen(["bash"], cwd=site.folder, env=site.env, stdin=subprocess.PIPE, text=True)
        self.output = site.folder / "output"

    def run(self, command: str) -> str:
        """Returns a command's output and errors."""
        self.output.unlink(missing_ok=True)
        done = self.output.with_name("done")
        done.unlink(missing_ok=True)

        script = f"{{ {command}\n}} </dev/null &>{shlex.quote(str(self.output))}; : >{shlex.quote(str(done))}"
        print(script, file=self.process.stdin, flush=True)
        until(done.exists)
        return JOB_NOTICE.sub("", self.output.read_text()).strip("\n")

    def expect(self, command: str, expected: str, *, may_repeat: bool) -> str:
        """Returns a command's output, which must match the page's apart from the padding."""
        pattern = ".*".join(map(re.escape, re.sub(" +", " ", expected).split("…")))
        output = ""

        def matches() -> bool:
            nonlocal output
            output = self.run(command)
            return bool(re.fullmatch(pattern, re.sub(" +", " ", output)))

        try:
            if until(matches) if may_repeat else matches():
                return output
        except Failure:
            pass
        raise Failure(f"$ {command}\n--- expected\n{expected}\n--- printed\n{output}")


def isolate() -> None:
    """Restarts this program in new namespaces that have only loopback. Without them, it skips the tour except in CI."""
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if os.getpid() == 1:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        socket.sethostname("laptop")
        return

    if not shutil.which("unshare") or subprocess.run([*UNSHARE, "true"], check=False).returncode:
        print("tour: skipped, because it needs Linux with user namespaces")
        sys.exit(1 if "CI" in os.environ else 0)
    os.execvp("unshare", [*UNSHARE, sys.executable, *sys.argv])


def open_shell(site: Site, installed: Path) -> Shell:
    """Types the page's first block, in a copy of the installed folder that no reader has edited."""
    folder = site.folder / "target/tour"
    folder.mkdir(parents=True)
    for name in "activate", "node_modules":
        (folder / name).symlink_to(installed / name)
    for source in SOURCES:
        if f"\n{source.read_text()}```" not in PAGE:
            raise Failure(f"the page's code differs from {source}")
        shutil.copy(source, folder)

    shell = Shell(site)
    # The binary under test may not be the one that `activate` finds.
    shell.run(f'folkmoot() {{ {shlex.quote(site.folkmoot)} "$@"; }}')
    # As on a terminal.
    shell.run('curl() { command curl --no-progress-meter "$@"; }')
    commands = re.findall(r"^```sh\nmake tour\n(.*?)^```", PAGE, re.S | re.M)[0]
    shell.expect(commands, "", may_repeat=False)
    return shell


def calls_on_the_map() -> set[tuple[str, str]]:
    """Returns the arrows that the console draws."""
    request = urllib.request.Request(f"http://{STORE}/console/api/service_page/map", b"{}")
    request.add_header("Origin", f"http://{STORE}")
    with urllib.request.urlopen(request) as response:
        drawn = json.load(response)
    names = [node["service"]["name"] for node in drawn["services"]]
    return {(names[call["from"]], names[call["to"]]) for call in drawn["calls"]}


def type_sections(shell: Shell) -> Iterator[Step]:
    """Types the commands of all sections, and looks at the map before the last one."""
    is_gateway_up = False
    for section, text in re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", PAGE, re.S | re.M):
        if section == LAST_SECTION:
            until(lambda: calls_on_the_map() == CALLS)

        for command, expected in steps(text, None):
            # Once the gateway has answered, each request must succeed at the first attempt.
            may_repeat = command.startswith(QUERIES) or (command == GATEWAY and not is_gateway_up)
            yield Step(section, command, shell.expect(command, expected, may_repeat=may_repeat))
            is_gateway_up |= command == GATEWAY


def follow(folkmoot: str, installed: str) -> list[Step]:
    """Runs the tour, and returns its steps. Exits with the logs at the first difference from the page."""
    isolate()
    exit_on_signals()
    with Site(folkmoot=folkmoot) as site:
        site.member(endpoint=STORE).launch_command([site.folkmoot, "dev"]).ready()
        try:
            return list(type_sections(open_shell(site, Path(installed).resolve())))
        except Failure as failure:
            logs = [f"--- {log.name}\n{log.read_text()}" for log in sorted(site.folder.glob("**/*.log"))]
            sys.exit("\n".join([*logs, f"tour: {failure}"]))


if __name__ == "__main__":
    print(f"tour: {len(follow(sys.argv[1], sys.argv[2]))} commands passed")
