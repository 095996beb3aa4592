"""Tests the install script against a local web server, and the scripts of the release checklist on a copy."""

import functools
import hashlib
import http.server
import io
import json
import os
import platform
import re
import shutil
import subprocess
import tarfile
import threading
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}.get(platform.machine())


def run(*command, cwd=ROOT, **variables):
    env = {"PATH": os.environ["PATH"]} | variables
    return subprocess.run(command, cwd=cwd, env=env, capture_output=True, text=True, timeout=300)


class Releases:
    """A releases page with GitHub's layout, and a folder to install into."""

    def __init__(self, page, url, folder):
        self.page, self.url, self.folder = page, url, folder

    def add(self, path, version, status=0):
        """Publishes a release whose binary prints its version and exits with this status. Returns the archive."""
        stem = f"folkmoot-{version}-linux-{ARCHITECTURE}"
        archive = self.page / path / f"{stem}.tar.gz"
        archive.parent.mkdir(parents=True, exist_ok=True)

        program = f"#!/bin/sh\necho folkmoot {version}\nexit {status}\n".encode()
        entry = tarfile.TarInfo(f"{stem}/bin/folkmoot")
        entry.size, entry.mode = len(program), 0o755
        with tarfile.open(archive, "w:gz") as tar:
            tar.addfile(entry, io.BytesIO(program))

        sums = f"{'0' * 64}  {stem}.debug.gz\n{hashlib.sha256(archive.read_bytes()).hexdigest()}  {archive.name}\n"
        archive.with_name("SHA256SUMS").write_text(sums)
        return archive

    def install(self, *flags):
        return run("sh", "deploy/install.sh", "--from", self.url, "--to", self.folder, *flags)

    def installed_version(self):
        assert os.listdir(self.folder) == ["folkmoot"]
        return run(self.folder / "folkmoot").stdout.split()[1]


@pytest.fixture
def releases(tmp_path):
    """Version 1.0.0 is the latest release, and is installed."""
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path / "page")
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        # The space finds missing quotes.
        releases = Releases(tmp_path / "page", f"http://127.0.0.1:{server.server_port}", tmp_path / "my bin")
        releases.add("latest/download", "1.0.0")
        assert releases.install().returncode == 0
        yield releases
        server.shutdown()


def test_an_upgrade_replaces_the_binary_without_writing_into_it(releases):
    releases.add("download/v2.0.0-rc.1", "2.0.0-rc.1")

    with (releases.folder / "folkmoot").open() as running:
        assert "installed folkmoot 2.0.0-rc.1" in releases.install("--version", "2.0.0-rc.1").stdout
        assert "1.0.0" in running.read()
    assert releases.installed_version() == "2.0.0-rc.1"


@pytest.mark.parametrize(
    "status, damage, error",
    [
        (0, lambda archive: archive.write_bytes(archive.read_bytes() + b"\0"), "wrong checksum"),
        (0, lambda archive: archive.unlink(), "download failed"),
        (0, lambda archive: archive.with_name("SHA256SUMS").unlink(), "download failed"),
        (0, lambda archive: archive.with_name("SHA256SUMS").write_text(""), "no archive for this platform"),
        (127, lambda _: None, "does not run here"),
    ],
)
def test_a_failed_upgrade_says_why_and_keeps_the_old_binary(releases, status, damage, error):
    damage(releases.add("download/v2.0.0", "2.0.0", status))

    result = releases.install("--version", "2.0.0")

    assert result.returncode == 1 and error in result.stderr
    assert releases.installed_version() == "1.0.0"


@pytest.fixture
def copy(tmp_path):
    """A repository with the files of this working tree."""
    for name in run("git", "ls-files", "--cached", "--others", "--exclude-standard").stdout.splitlines():
        if (ROOT / name).is_file():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, tmp_path / name)
    assert run("sh", "-c", "git init && git add .", cwd=tmp_path).returncode == 0
    return tmp_path


def test_a_tag_passes_only_with_its_version_in_all_packages_and_without_a_notice(copy):
    with (copy / "CHANGELOG.md").open("a") as changelog:
        changelog.write("\n## 9.8.7\n\nThis isn't released yet.\n")
    check = functools.partial(run, "scripts/publish", "check", cwd=copy)
    assert "the tag differs" in check("v9.8.7-rc.1").stderr
    assert "use 1.2.3 or 1.2.3-rc.4" in run("scripts/version", "9.8.7-beta", cwd=copy).stderr

    assert run("scripts/version", "9.8.7-rc.1", cwd=copy).returncode == 0
    assert check("v9.8.7-rc.1").returncode == 0
    assert 'appVersion: "9.8.7-rc.1"' in (copy / "deploy/chart/Chart.yaml").read_text()

    assert run("scripts/version", "9.8.7", cwd=copy).returncode == 0
    assert "there is no release" in check("v9.8.7").stderr


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({}, ""),
        ({"total_count": 0}, "CI has not passed"),
        ({"protection_rules": [{"type": "wait_timer"}]}, "required reviewer"),
        ({"branch_policies": []}, "other refs"),
        ({"branch_policies": [{"name": "v*", "type": "branch"}]}, "other refs"),
        ({"enabled": False}, "SECURITY.md"),
    ],
)
def test_a_tag_needs_a_passed_ci_a_reviewer_and_private_reports(tmp_path, change, error):
    response = {"total_count": 1, "protection_rules": [{"type": "required_reviewers"}], "enabled": True}
    response |= {"branch_policies": [{"name": "v*", "type": "tag"}]} | change
    (tmp_path / "gh").write_text(f"#!/bin/sh\necho '{json.dumps(response)}'\n")
    (tmp_path / "gh").chmod(0o755)

    result = run("scripts/publish", "gate", PATH=f"{tmp_path}:{os.environ['PATH']}")

    assert result.returncode == bool(error) and error in result.stderr


def test_each_job_that_publishes_waits_for_the_approval():
    jobs = re.split(r"\n  (?=[\w-]+:\n)", (ROOT / ".github/workflows/release.yml").read_text())
    publishing = [job for job in jobs if re.search("run: scripts/publish (?!check|gate)", job)]

    assert len(publishing) == 9
    for job in publishing:
        assert re.search(r"needs: (\[?approval|image)", job), job
        # Such a job would also run after a rejection.
        assert "cancelled()" not in job or "needs.approval.result == 'success'" in job, job


def test_one_command_changes_the_address_everywhere(copy):
    check = functools.partial(run, "scripts/publish", "check", cwd=copy, GITHUB_REPOSITORY="Someone/store")
    assert "run scripts/set-repository Someone/store" in check().stderr

    assert run("scripts/set-repository", "Someone/store", cwd=copy).returncode == 0

    assert check().returncode == 0
    assert run("git", "grep", "-IE", r"(github.{1,2}com|ghcr\.io)/folkmoo[t]", cwd=copy).stdout == ""


def test_a_registry_that_is_not_set_up_is_skipped_with_a_notice():
    result = run("scripts/publish", "npm", GITHUB_ACTIONS="true", PUBLISH_TO="pypi maven")

    assert result.returncode == 0 and result.stdout.startswith("::notice::skipped npm")
