"""The files of a complete release, by destination and in the order of their upload: dependencies come first."""

import hashlib
import re
import runpy
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
VERSION = re.search(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.M)[1]
TAG = f"v{VERSION}"
IS_CANDIDATE = "-" in VERSION
PYTHON_VERSION = VERSION.replace("-rc.", "rc")
GEM_VERSION = VERSION.replace("-", ".pre.")

SDK_PLATFORMS = runpy.run_path(ROOT / "scripts/packages")["PLATFORMS"]
ARCHITECTURES = ["amd64", "arm64"]
# A star stands for the oldest supported version of the system.
SERVER_WHEEL_TAGS = ["manylinux_*_x86_64", "manylinux_*_aarch64", "macosx_*_x86_64", "macosx_*_arm64"]
SDK_WHEEL_TAGS = [*SERVER_WHEEL_TAGS, "musllinux_*_x86_64", "musllinux_*_aarch64", "win_amd64"]

IMAGES = [f"folkmoot-{VERSION}-linux-{architecture}.oci.tar" for architecture in ARCHITECTURES]
INDEX = f"folkmoot-{VERSION}.oci-index.json"
CHART = f"folkmoot-chart-{VERSION}.tgz"
DEBS = [f"folkmoot_{VERSION}_{architecture}.deb" for architecture in ARCHITECTURES]
DOWNLOADS = [
    f"folkmoot-{VERSION}-linux-{architecture}.{suffix}"
    for architecture in ARCHITECTURES
    for suffix in ("tar.gz", "debug.gz", "inputs.tar.gz", "cdx.json")
]
PYPI = [
    *(f"folkmoot-{PYTHON_VERSION}-cp310-abi3-{tag}.whl" for tag in SDK_WHEEL_TAGS),
    f"folkmoot-{PYTHON_VERSION}.tar.gz",
    *(f"folkmoot_cli-{PYTHON_VERSION}-py3-none-{tag}.whl" for tag in [*SERVER_WHEEL_TAGS, "any"]),
    f"folkmoot_testing-{PYTHON_VERSION}-py3-none-any.whl",
]
NPM = [
    *(f"folkmoot-{platform.npm}-{VERSION}.tgz" for platform in SDK_PLATFORMS),
    *(f"folkmoot-cli-{system}-{cpu}-{VERSION}.tgz" for system in ("linux", "darwin") for cpu in ("x64", "arm64")),
    *(f"{name}-{VERSION}.tgz" for name in ("folkmoot", "folkmoot-cli", "folkmoot-testing")),
]
CRATES = [f"folkmoot-{name}-{VERSION}.crate" for name in ("proto", "trust", "client")]
GEMS = [f"folkmoot-{VERSION}-{platform.gem}.gem" for platform in SDK_PLATFORMS if platform.gem]
MAVEN = [
    f"{name}-{VERSION}{suffix}"
    for name in ("folkmoot", "folkmoot-spring-boot-starter", "folkmoot-testing")
    for suffix in (".pom", ".jar", "-sources.jar", "-javadoc.jar")
]
ALL = [*IMAGES, INDEX, CHART, *DEBS, *DOWNLOADS, *PYPI, *NPM, *CRATES, *GEMS, *MAVEN]
SUMS = "SHA256SUMS"


class Failure(Exception):
    """An error whose text is for the maintainer."""


def sha256(file):
    return hashlib.sha256(file.read_bytes()).hexdigest()


def package_name(file):
    """Returns the part of a file's name before the version."""
    return re.split(r"-\d+\.\d+\.", file.name)[0]


def select(folder, patterns):
    return [file for pattern in patterns for file in folder.glob(pattern)]


def release_notes():
    """Returns the section of this version in the changelog."""
    changelog = (ROOT / "CHANGELOG.md").read_text()
    section = re.search(rf"^## {re.escape(VERSION)}(?: [^\n]*)?\n(.*?)(?=^## |\Z)", changelog, re.M | re.S)
    if not section or not section[1].strip():
        raise Failure(f"CHANGELOG.md has no notes: add the section '## {VERSION}'")
    return section[1].strip()


def check_files(folder):
    """Raises `Failure` unless the folder has exactly the files of a release, unchanged since their checksums."""
    problems = []
    for pattern in [*ALL, SUMS]:
        count = len(select(folder, [pattern]))
        if count != 1:
            problems.append(f"{'ambiguous' if count else 'missing'}: {pattern}")

    # An unknown package would reach no registry.
    known = select(folder, [*ALL, SUMS])
    problems += [f"unknown: {file.name}" for file in sorted(folder.glob("*")) if file not in known]

    if not problems:
        lines = (folder / SUMS).read_text().splitlines()
        problems = [f"changed: {it.name}" for it in select(folder, ALL) if f"{sha256(it)}  {it.name}" not in lines]
    if problems:
        advice = "build them again, or update scripts/publishing/contents.py"
        raise Failure("\n  ".join([f"the files are not those of a release: {advice} folder={folder}", *problems]))
