#!/usr/bin/env python3
"""Runs unmodified third-party software against a three-member cluster, and prints one line for each program.

usage: testing/compat/software.py [--only NAME]... COMMAND [ARGUMENT]...

COMMAND starts one member and accepts etcd's flags, such as `folkmoot serve` or `etcd`. The programs are in the folders
beside this file; README.md describes them. Their packages are installed below COMPAT_CACHE (default: .cache beside this
file). A program whose language is not installed fails.
"""

import argparse
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
from harness import Site, exit_on_signals

HERE = Path(__file__).resolve().parent
CACHE = Path(os.environ.get("COMPAT_CACHE", HERE / ".cache")).resolve()
# Timeout for each program in seconds, excluding package installation.
PATIENCE = 120


class Missing(Exception):
    """A program's language toolchain is not installed."""


def need(program):
    if not shutil.which(program):
        raise Missing(f"{program} is not installed")


def install(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, **options)
    if done.returncode != 0:
        raise subprocess.SubprocessError(f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}")


def python(name):
    requirements = HERE / name / "requirements.txt"
    if not requirements.exists():
        return [sys.executable, HERE / name / "main.py"]
    venv = CACHE / f"software-{name}"
    installed = venv / "requirements.txt"
    if not installed.exists() or installed.read_text() != requirements.read_text():
        install(sys.executable, "-m", "venv", "--clear", venv)
        install(venv / "bin/pip", "install", "--quiet", "--disable-pip-version-check", "-r", requirements)
        shutil.copy(requirements, installed)
    return [venv / "bin/python", HERE / name / "main.py"]


def go(name):
    need("go")
    program = CACHE / f"software-{name}"
    # Kubernetes has its own Go module, because it needs many `replace` directives.
    module, package = (HERE / name, ".") if (HERE / name / "go.mod").exists() else (HERE, f"./{name}")
    install("go", "build", "-o", program, package, cwd=module, env={**os.environ, "CGO_ENABLED": "0"})
    return [program]


def java(name):
    need("java")
    need("mvn")
    classes = CACHE / f"software-{name}.classpath"
    pom = HERE / name / "pom.xml"
    if not classes.exists() or classes.stat().st_mtime < pom.stat().st_mtime:
        install(
            "mvn",
            "--batch-mode",
            "--quiet",
            "--file",
            pom,
            "dependency:build-classpath",
            f"-Dmdep.outputFile={classes}",
        )
    return ["java", "-cp", classes.read_text(), HERE / name / "Main.java"]


# The Patroni test kills the store's leader. That member is restarted before the next program.
PROGRAMS = {
    "clientv3": go,
    "apiserver": go,
    "kubernetes": go,
    "jetcd": java,
    "etcd3gw": python,
    "apisix": python,
    "patroni": python,
}


def revive(members):
    """Starts all members that are not running, and waits until each is healthy."""
    for member in members:
        if not member.is_running():
            member.launch()
    for member in members:
        member.ready()


def run(name, members):
    """Runs a program. Returns "ok" or "FAILED", and its summary or its output."""
    try:
        command = PROGRAMS[name](name)
    except Missing as missing:
        return "FAILED", str(missing)
    except subprocess.SubprocessError as error:
        return "FAILED", f"cannot install its packages: {error}"
    revive(members)
    pids = ",".join(str(member.process.pid) for member in members)
    start = time.monotonic()
    try:
        done = subprocess.run(
            [*command, ",".join(member.url for member in members)],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=PATIENCE,
            env={**os.environ, "COMPAT_PIDS": pids},
        )
    except subprocess.TimeoutExpired as timeout:
        return "FAILED", f"did not end within {PATIENCE} s\n{(timeout.stdout or b'').decode(errors='replace')}"
    if done.returncode != 0:
        return "FAILED", f"exit status {done.returncode}\n{done.stdout}"
    summary = (done.stdout.strip().splitlines() or ["no summary"])[-1]
    return "ok", f"{time.monotonic() - start:.1f} s: {summary}"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", action="append", choices=PROGRAMS, metavar="NAME", help="run only this program")
    parser.add_argument("command", nargs=argparse.REMAINDER, metavar="COMMAND")
    options = parser.parse_args()
    if not options.command:
        parser.error("COMMAND is missing")
    CACHE.mkdir(parents=True, exist_ok=True)
    count = {"ok": 0, "FAILED": 0}
    exit_on_signals()
    with Site() as site:
        members = site.cluster(3, options.command)
        for name in options.only or PROGRAMS:
            outcome, text = run(name, members)
            count[outcome] += 1
            print(f"{outcome:7} {name:10} {text}", flush=True)
    print(f"{count['ok']} passed, {count['FAILED']} failed")
    sys.exit(1 if count["FAILED"] else 0)


if __name__ == "__main__":
    main()
