"""Types the README's two commands in a fresh Debian, as root and as a user without sudo.

usage: fresh_machine.py [root] [user]

The machine gets Rust, this working tree and the compilers' caches from the host, and nothing else. Root starts with
only make. The user has the packages that the guide lists, Python 3.10, and a proxy that refuses local addresses.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "../harness/python"))
from harness import ROOT, Failure, Site, exit_on_signals, until

CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "folkmoot"
TARGET = ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target")
CARGO = Path(os.environ.get("CARGO_HOME") or Path.home() / ".cargo")
RUSTUP = Path(os.environ.get("RUSTUP_HOME") or Path.home() / ".rustup")
# What the host's Python and Node have installed into the mounted folders.
HIDDEN = [TARGET / name for name in ("python", "runner", "node", "suites")]
HIDDEN += [ROOT / name / "node_modules" for name in ("tools/console/web", "sdk-node")]
# How the host reaches the registries.
NETWORK_FILES = ["etc/resolv.conf", "etc/hosts", "etc/pip.conf", "usr/local/share/ca-certificates"]
NETWORK_VARIABLES = re.compile(r"(?i).*(_proxy|_ca_certs|_ca_bundle|_cert|_cert_file|_cainfo)|GOPROXY|GOSUMDB|GOFLAGS")
BUILD_SECONDS = 3600
LINES_MAX = 150


def output_of(*command: object) -> str:
    """Runs a command on the host."""
    return subprocess.check_output([str(word) for word in command], text=True).strip()


class Machine:
    """A copy of a minimal Debian."""

    def __init__(self, site: Site) -> None:
        self.site = site
        self.root = site.folder / "root"
        output_of("cp", "-a", minimal_debian(), self.root)
        for name in NETWORK_FILES:
            if Path("/", name).exists():
                output_of("cp", "-RL", "--parents", f"/{name}", self.root)
        with (self.root / "etc/passwd").open("a") as users:
            users.write("user:x:1000:1000::/home/user:/bin/bash\n")

        self.home = site.folder / "home"
        shutil.copytree(CACHE / "cargo-nextest", self.home / ".cache/folkmoot/cargo-nextest", symlinks=True)
        go_cache, go_modules = output_of("go", "env", "GOCACHE", "GOMODCACHE").splitlines()
        self.mounts: list[object] = ["--bind", self.home, "/home/user"]
        for folder in CARGO, RUSTUP, ROOT, TARGET, go_cache, go_modules:
            self.mounts += ["--bind", folder, folder]
        for number, folder in enumerate(HIDDEN):
            (site.folder / f"empty{number}").mkdir()
            self.mounts += ["--bind", site.folder / f"empty{number}", folder]

        self.env = {name: value for name, value in os.environ.items() if NETWORK_VARIABLES.fullmatch(name)}
        self.env.pop("no_proxy", None)
        self.env.pop("NO_PROXY", None)
        self.env |= {"HOME": "/home/user", "PATH": f"{CARGO}/bin:/usr/bin:/bin:/usr/sbin:/sbin"}
        self.env |= {"CARGO_HOME": str(CARGO), "RUSTUP_HOME": str(RUSTUP), "CARGO_TARGET_DIR": str(TARGET)}
        self.env |= {"GOCACHE": go_cache, "GOMODCACHE": go_modules}

    def shell(self, line: str, is_root: bool) -> list[object]:
        """Returns the command that runs a line in the working tree. The user can't change the system."""
        system: list[object] = ["--bind", self.root, "/", *self.mounts, "--proc", "/proc", "--dev", "/dev"]
        if not is_root:
            system += ["--bind", self.root / "tmp", "/tmp", "--remount-ro", "/"]
            system += ["--unshare-user", "--uid", 1000, "--gid", 1000, "--cap-drop", "ALL"]
        variables = [f"{name}={value}" for name, value in self.env.items()]
        sandbox = ["bwrap", "--unshare-pid", "--die-with-parent", *system, "--chdir", ROOT]
        return [*sandbox, "env", "-i", *variables, "bash", "-c", line]

    def type(self, line: str, is_root: bool, fails: bool = False) -> str:
        """Runs a line to its end, and prints and returns its output."""
        print(f"{'#' if is_root else '$'} {line}", flush=True)
        log = self.site.folder / "command.log"
        log.write_text("")
        status = self.site.spawn(*self.shell(line, is_root), log=log).wait(BUILD_SECONDS)
        printed = log.read_text(errors="replace")
        print(printed, flush=True)
        if bool(status) != fails:
            raise Failure(f"command ended unexpectedly status={status} command={line}")
        return printed

    def serves(self, is_root: bool) -> None:
        """Checks that `make run` serves a write and the console's pages."""
        member = self.site.dev()
        member.program = [*self.shell('make run ARGS="$*"', is_root), "bash"]
        member.launch("--data-dir=/tmp/data").ready(seconds=BUILD_SECONDS)
        member.put("greeting", "hello")
        if b"without the pages" in member.request("/console/"):
            raise Failure("the console has no pages")
        member.kill()
        print("make run", *(line for line in member.latest_log().splitlines() if line.startswith("setup")), sep="\n")

    def passes_tests(self, is_root: bool) -> None:
        """Checks that `make test` passes, in few lines."""
        lines = self.type("make test", is_root).splitlines()
        if len(lines) > LINES_MAX:
            raise Failure(f"make test printed too much lines={len(lines)}")

    def services(self) -> set[Path]:
        """Returns what systemd or another init system would start."""
        patterns = "etc/systemd/system/*.wants/*", "etc/init.d/*"
        return {path for pattern in patterns for path in self.root.glob(pattern)}


def minimal_debian() -> Path:
    """Returns the folder of a Debian 12 with only make, and installs it if it is missing."""
    root = CACHE / "fresh-debian-12"
    if not root.exists():
        draft = root.with_suffix(".new")
        shutil.rmtree(draft, ignore_errors=True)
        output_of("debootstrap", "--variant=minbase", "--include=make", "bookworm", draft)
        draft.rename(root)
    return root


def as_root(machine: Machine) -> None:
    """Both commands install all that they need, and no service."""
    services = machine.services()
    machine.serves(is_root=True)
    machine.passes_tests(is_root=True)
    machine.type("make setup-redis setup-haproxy setup-prometheus", is_root=True)

    # procps only applies the kernel's settings at boot.
    added = {path.name for path in machine.services() - services} - {"procps"}
    if added:
        raise Failure(f"the setup has added services names={added}")


def as_user(machine: Machine) -> None:
    """One message lists the guide's prerequisites, and they are enough."""
    message = machine.type("make test", is_root=False, fails=True)
    [packages] = re.findall(r"sudo apt-get install (.*)", message)
    if f"sudo apt-get install make {packages}\n" not in (ROOT / "docs/guides/install.md").read_text():
        raise Failure(f"docs/guides/install.md lists other prerequisites than the setup packages={packages}")
    machine.type(f"apt-get install -y -qq --no-install-recommends {packages} >/dev/null", is_root=True)

    python = Path(output_of(ROOT / "scripts/setup", "which-old-python"))
    machine.mounts += ["--ro-bind", python.parent, python.parent]
    proxy = start_proxy(machine.site)
    machine.env |= {"PYTHON": str(python / "python3"), "http_proxy": proxy, "https_proxy": proxy}
    machine.env |= {"HTTP_PROXY": proxy, "HTTPS_PROXY": proxy}

    machine.serves(is_root=False)
    machine.passes_tests(is_root=False)
    machine.type("make setup-redis setup-haproxy setup-prometheus", is_root=False)


def start_proxy(site: Site) -> str:
    """Starts a proxy that, like a company's, can't reach this machine. Returns its URL."""
    port = site.port()
    refused = site.folder / "refused"
    refused.write_text("^localhost\n^127\\.\n^0\\.0\\.0\\.0\n::1\n")
    settings = site.folder / "proxy.conf"
    settings.write_text(f'Listen 127.0.0.1\nPort {port}\nMaxClients 200\nTimeout 600\nFilter "{refused}"\n')

    log = site.folder / "proxy.log"
    site.spawn("tinyproxy", "-d", "-c", settings, log=log)
    until(lambda: "Accepting connections" in log.read_text())
    return f"http://127.0.0.1:{port}"


def main() -> None:
    """Plays the scenarios of the arguments, or both."""
    exit_on_signals()
    os.environ["PATH"] += ":/usr/sbin"
    scenarios = {"root": as_root, "user": as_user}
    for name in sys.argv[1:] or scenarios:
        with Site() as site:
            scenarios[name](Machine(site))
        print(f"fresh machine, as {name}: passed", flush=True)


if __name__ == "__main__":
    main()
