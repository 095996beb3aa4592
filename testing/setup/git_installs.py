"""Installs the server and the SDKs for Python, Node and Go with the commands of docs/guides/install.md, and uses them.

usage: git_installs.py

Git redirects the guide's URL to a copy of the last commit. The builds are not optimised, which would take an hour.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
from harness import ROOT, Failure, Site, exit_on_signals

TARGET = ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target")
# The shell of a user has none of the Makefile's settings.
OURS = re.compile(r"FOLKMOOT.*|ETCD.*|MAKE.*|MFLAGS|RUSTC_WRAPPER|CARGO_TARGET_DIR")
QUICK_BUILDS = {
    "CARGO_TARGET_DIR": str(TARGET / "git-installs"),
    # Unlike the profile's variable, this also overrides the levels of single packages.
    "RUSTFLAGS": "-C opt-level=0",
    "CARGO_PROFILE_RELEASE_OPT_LEVEL": "0",
    "CARGO_PROFILE_RELEASE_LTO": "off",
    "CARGO_PROFILE_RELEASE_DEBUG": "false",
    "CARGO_PROFILE_RELEASE_CODEGEN_UNITS": "16",
}
# Without it, compiling RocksDB would take most of the time.
QUICK_SERVER = " --debug"
QUICK_COMPILER = {"CXX_x86_64_unknown_linux_gnu": str(ROOT / "scripts/c++")}

PYTHON = """
from folkmoot.sync import Client
with Client() as client:
    client.put("python", "installed")
"""
NODE = """
import { createRequire } from 'node:module'
import { Client } from 'folkmoot'
import 'folkmoot/fastify'
createRequire(import.meta.url)('folkmoot')
const client = await Client.connect(process.env.FOLKMOOT_ENDPOINTS)
await client.put('node', 'installed')
await client.close()
"""


def documented(start: str) -> str:
    """Returns the guide's command that installs from git and contains these words."""
    guide = (ROOT / "docs/guides/install.md").read_text()
    section = guide.partition("## From git")[2].partition("\n## ")[0]
    [command] = [line for line in section.splitlines() if start in line and "github.com" in line]
    return command


def type_in(folder: Path, line: str, env: dict[str, str]) -> None:
    """Runs a line in a project's folder."""
    print(f"$ {line}", flush=True)
    folder.mkdir(exist_ok=True)
    subprocess.run(["bash", "-ec", line], cwd=folder, env=env, stdin=subprocess.DEVNULL, check=True)


def redirected_git(folder: Path) -> dict[str, str]:
    """Copies the last commit, and returns the variables that make git use it in place of the project's URL."""
    url = re.findall(r'(?m)^repository = "(.*)"', (ROOT / "Cargo.toml").read_text())[0]
    copy = folder / "origin"
    type_in(copy, "git init -q --bare -b main", dict(os.environ))
    type_in(copy, f"git fetch -q --update-shallow '{ROOT}' HEAD:refs/heads/main", dict(os.environ))

    # npm also tries SSH for a URL of GitHub.
    spellings = [url, url.replace("https://", "ssh://git@")]
    settings = folder / "gitconfig"
    lines = [f"insteadOf = {spelling}{suffix}" for spelling in spellings for suffix in ("", ".git")]
    settings.write_text("\n".join([f'[url "file://{copy}"]', *lines, ""]))
    return {"GIT_CONFIG_GLOBAL": str(settings), "CARGO_NET_GIT_FETCH_WITH_CLI": "true"}


def install_and_use(site: Site) -> None:
    """Installs each of the four into a folder of its own, and has each SDK write to the installed server."""
    work = site.folder
    env = {name: value for name, value in os.environ.items() if not OURS.fullmatch(name)}
    env |= redirected_git(work) | QUICK_BUILDS

    server_env = env | QUICK_COMPILER | {"CARGO_INSTALL_ROOT": str(work / "server")}
    type_in(work / "server", documented("cargo install") + QUICK_SERVER, server_env)
    site.folkmoot = str(work / "server/bin/folkmoot")
    member = site.member().start()
    if b"without the pages" in member.request("/console/"):
        raise Failure("the console has no pages")
    env["FOLKMOOT_ENDPOINTS"] = member.endpoint

    type_in(work / "python", f"python3 -m venv venv; . venv/bin/activate; {documented('pip install')}", env)
    (work / "python/main.py").write_text(PYTHON)
    type_in(work / "python", "venv/bin/python main.py", env)

    # npm would download a commit of GitHub as an archive, without git.
    local = re.sub(r"git\+https://\S+", f"git+file://{work}/origin", documented("npm install"))
    type_in(work / "node", f"npm init -y >/dev/null; {local}", env | {"NODE_ENV": "production"})
    (work / "node/main.mjs").write_text(NODE)
    type_in(work / "node", "node main.mjs", env)

    type_in(work / "go", f"go mod init example; {documented('go get')}", env)
    program = re.findall(r"(?s)```go\n(.*?)```", (ROOT / "sdk-go/README.md").read_text())[0]
    (work / "go/main.go").write_text(program.replace("127.0.0.1:2379", member.endpoint))
    type_in(work / "go", "go mod tidy; go run -trimpath .", env)

    for key in "python", "node":
        if member.run("get", key, "--print-value-only").strip() != "installed":
            raise Failure(f"an SDK has not written its key key={key}")


if __name__ == "__main__":
    exit_on_signals()
    with Site() as site:
        install_and_use(site)
    print("git installs: 4 passed")
