"""Runs the steps of a workflow at HEAD, each job in a fresh Debian root, as for a pushed tag. Needs root on x86-64.

Only jobs for Linux on x86-64 run, and samples replace the packages of the others. Local registries replace the public
ones, and this script imitates the actions. Artifacts stay in --folder, so a later call can continue with the next job.
"""

import argparse
import functools
import re
import shutil
import subprocess
import sys
from pathlib import Path

import samples
import yaml
from commands import ROOT, run
from harness import Site, exit_on_signals
from publishing.clients import SECRETS
from publishing.contents import TAG
from publishing.destinations import SETTINGS
from registries import Registries
from runner import Runner, bootstrap

RUNNER = "ubuntu-24.04"
# The job `packages` cross-compiles the SDKs for aarch64, but not the server.
OF_OTHER_MACHINES = re.compile(r"darwin|macosx|win32|win_|arm64\.|cli.*(arm64|aarch64)")
SET_BY_GITHUB = ["GITHUB_API_URL", "GITHUB_SERVER_URL", "GITHUB_REPOSITORY", "GITHUB_ACTOR", "GITHUB_SHA"]
NEEDING_GITHUB = {"actions/attest-build-provenance", "actions/cache/restore", "actions/cache/save"}


def say(text):
    print(f"rehearse: {text}", flush=True)


class Rehearsal:
    def __init__(self, options, site):
        self.options = options
        self.site = site
        self.artifacts = options.folder / "artifacts"
        self.commit = run("git", "rev-parse", "HEAD").strip()
        self.workflow = yaml.safe_load(run("git", "show", f"{self.commit}:.github/workflows/{options.workflow}.yml"))

    @functools.cached_property
    def registries(self):
        return Registries(self.site)

    def variables(self, job, step):
        variables = self.workflow.get("env", {}) | job.get("env", {}) | step.get("env", {})
        if "environment" in job:
            local = self.registries.variables
            # The rehearsal must not supply an address or a secret that the workflow has forgotten.
            forgotten = {*SETTINGS, *SECRETS} - {*variables, *SET_BY_GITHUB}
            public = [name for name in variables.keys() - local.keys() if re.search(r"://|\$\{\{", variables[name])]
            if forgotten or public:
                sys.exit(
                    f"rehearse: the workflow and registries.py set different variables names={[*forgotten, *public]}"
                )
            variables |= local
        return variables | {"GITHUB_REF_NAME": TAG, "GITHUB_OUTPUT": "/dev/null"}

    def upload(self, runner, name, path):
        artifact = self.artifacts / name.replace("${{ matrix.runner }}", RUNNER)
        files = list(runner.workspace.glob(path if "*" in path else f"{path}/*"))
        shutil.rmtree(artifact, ignore_errors=True)
        artifact.mkdir(parents=True)
        # Artifacts lose the permission to execute.
        run("cp", "-R", "--no-preserve=mode", *files, artifact)

    def download(self, runner, pattern, path):
        for artifact in self.artifacts.glob(pattern):
            shutil.copytree(artifact, runner.workspace / path, dirs_exist_ok=True)
        if pattern == "files-*":
            samples.fill(runner.workspace / path, lambda name: self.options.samples or OF_OTHER_MACHINES.search(name))

    def imitate(self, runner, action, inputs):
        match action:
            case "actions/checkout":
                run("git", "clone", "--no-hardlinks", "--no-checkout", ROOT, runner.workspace)
                run("git", "checkout", self.commit, cwd=runner.workspace)
            case "actions/upload-artifact":
                self.upload(runner, inputs["name"], inputs["path"])
            case "actions/download-artifact":
                self.download(runner, inputs["pattern"], inputs["path"])
            case "actions/setup-go":
                runner.add_go()
            case "mamba-org/setup-micromamba":
                runner.add_micromamba()
            case _ if action in NEEDING_GITHUB:
                say(f"not run, needs GitHub action={action}")
            case _:
                sys.exit(f"rehearse: unknown action: add it to this script action={action}")
        runner.own_workspace()

    def run_step(self, runner, job, step):
        if "uses" in step:
            self.imitate(runner, step["uses"].partition("@")[0], step.get("with", {}))
        elif step.get("id") == "dist" and self.options.dist:
            say(f"not run, replaced by --dist step={step['run']!r}")
            shutil.copytree(self.options.dist, runner.workspace / "target/package")
        else:
            say(f"$ {step['run'].strip()}")
            runner.run(step["run"], self.variables(job, step))

    def run_job(self, name):
        job = self.workflow["jobs"][name]
        runners = job["strategy"]["matrix"]["runner"] if "strategy" in job else [job["runs-on"]]
        if RUNNER not in runners:
            return say(f"not run, needs another machine job={name}")

        steps = job["steps"]
        if self.options.setup_only:
            ids = [step.get("id") for step in steps]
            if "setup" not in ids:
                return say(f"not run, has no setup job={name}")
            steps = steps[: ids.index("setup") + 1]

        folder = self.options.folder
        runner = Runner(folder / "base", folder / "job", job.get("container", {}).get("image"))
        try:
            for step in steps:
                self.run_step(runner, job, step)
        except subprocess.CalledProcessError:
            sys.exit(f"rehearse: step failed job={name} root={runner.root}")
        shutil.rmtree(runner.root)
        say(f"passed job={name} steps={len(steps)}/{len(job['steps'])}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("jobs", nargs="*", help="run only these jobs, with the artifacts of earlier calls")
    parser.add_argument("--folder", type=Path, required=True, help="absolute path for the roots and the artifacts")
    parser.add_argument("--workflow", choices=["release", "ci"], default="release")
    parser.add_argument("--setup-only", action="store_true", help="end each job after its step `setup`")
    parser.add_argument("--dist", type=Path, help="copy this target/package in place of running `make dist`")
    parser.add_argument("--samples", action="store_true", help="replace all missing packages by samples")
    options = parser.parse_args()

    exit_on_signals()
    with Site() as site:
        rehearsal = Rehearsal(options, site)
        known = rehearsal.workflow["jobs"]
        if not known.keys() >= set(options.jobs):
            parser.error(f"unknown job: choose from {', '.join(known)}")
        if not options.jobs:
            shutil.rmtree(rehearsal.artifacts, ignore_errors=True)

        options.folder.mkdir(parents=True, exist_ok=True)
        bootstrap(options.folder / "base")
        for name in options.jobs or known:
            rehearsal.run_job(name)


if __name__ == "__main__":
    main()
