"""A fresh Debian 12 in place of a hosted runner, or of the container rust:bookworm on it.

It has fewer programs than either, so a step that passes here installs what it needs. It shares the network of this
machine, and is no sandbox.
"""

import os
import shutil
import subprocess

from commands import run

# Both have these. Only the runner has sudo, which root in the container does not need.
PACKAGES = "ca-certificates,curl,dpkg-dev,g++,git,gnupg,make,openssl,python3,sudo"
RUST_PROGRAMS = ["cargo", "rustc", "rustdoc", "rustfmt", "cargo-fmt", "cargo-clippy", "clippy-driver"]
RUNNER_ID = 1001
PATH = "/usr/local/cargo/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
AUTHORITIES = "/etc/ssl/certs/ca-certificates.crt"
VARIABLES = {
    "CI": "true",
    "LANG": "C.UTF-8",
    "CARGO_HOME": "/usr/local/cargo",
    "RUSTUP_HOME": "/usr/local/rustup",
    "RUSTUP_TOOLCHAIN": "stable",
    # Behind a proxy, the programs need the authorities that this machine trusts.
    **dict.fromkeys(["SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS", "PIP_CERT", "CURL_CA_BUNDLE"], AUTHORITIES),
}
PREPARE = f"""
    update-ca-certificates
    useradd --create-home --uid {RUNNER_ID} runner
    echo 'runner ALL=(ALL) NOPASSWD:ALL' > /etc/sudoers.d/runner
    echo force-unsafe-io > /etc/dpkg/dpkg.cfg.d/rehearsal
    rustup set auto-self-update disable
    chown -R runner /usr/local/cargo /usr/local/rustup
"""
# The mounts exist only in the namespace of one step. Arguments: the root, pairs of folders to bind, --, the command.
ENTER = """
    root=$1; shift
    mount --bind "$root" "$root"
    mount -t proc proc "$root/proc"
    while [ "$1" != -- ]; do mkdir -p "$1" "$root$2"; mount --rbind "$1" "$root$2"; shift 2; done; shift
    exec chroot "$root" "$@"
"""


def enter(root, script, variables, user="root", folders=()):
    """Runs a script as GitHub does. Its processes end with it."""
    binds = [path for pair in [("/dev", "/dev"), ("/sys", "/sys"), *folders] for path in pair]
    namespaces = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-ec", ENTER, "-", root, *binds, "--"]
    identity = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups"]
    shell = ["env", "--chdir=/workspace", "bash", "-eo", "pipefail", "-c", script]
    env = VARIABLES | {"PATH": PATH, "USER": user, "HOME": "/root" if user == "root" else f"/home/{user}"} | variables
    subprocess.run([*namespaces, *identity, *shell], env=env, stdin=subprocess.DEVNULL, check=True)


def bootstrap(root):
    """Creates the root that each job gets a copy of, unless it exists and is newer than this file."""
    ready = root / "ready"
    if ready.exists() and ready.stat().st_mtime > os.path.getmtime(__file__):
        return
    shutil.rmtree(root, ignore_errors=True)
    run("unshare", "--mount", "mmdebstrap", "--variant=apt", f"--include={PACKAGES}", "bookworm", root)
    run("cp", "-RL", "--parents", "/etc/hosts", "/usr/local/share/ca-certificates", root)

    programs = root / "usr/local/cargo/bin"
    programs.mkdir(parents=True)
    shutil.copy(run("which", "rustup").strip(), programs)
    for name in RUST_PROGRAMS:
        (programs / name).symlink_to("rustup")
    run("npm", "install", "--prefix", root / "opt/node", "node@22", "npm@10")

    (root / "workspace").mkdir()
    enter(root, PREPARE, {})
    ready.touch()


class Runner:
    """The machine of one job."""

    def __init__(self, base, root, container):
        shutil.rmtree(root, ignore_errors=True)
        run("cp", "--archive", "--reflink=auto", base, root)
        self.root = root
        self.workspace = root / "workspace"
        self.user = "root" if container else "runner"
        self.variables = {"PATH": PATH}
        self.folders = []

        if container:
            version = container.removeprefix("rust:").removesuffix("-bookworm")
            self.run(f"rustup toolchain install --profile minimal {version}", {})
        else:
            self.variables["PATH"] += ":/opt/node/node_modules/.bin"
            self.add_go()

    def add_go(self):
        """Lends the Go of this machine. Its caches are addressed by content, so they cannot hide a missing step."""
        for name in "GOROOT", "GOCACHE", "GOMODCACHE":
            self.variables[name] = f"/opt/{name.lower()}"
            self.folders.append((run("go", "env", name).strip(), self.variables[name]))
        self.variables["PATH"] += ":/opt/goroot/bin"

    def add_micromamba(self):
        shutil.copy(run("which", "micromamba").strip(), self.root / "usr/local/bin")

    def own_workspace(self):
        """Gives the workspace to the runner's user, as on GitHub, even if the steps run as root in a container."""
        run("chown", "-R", f"{RUNNER_ID}:{RUNNER_ID}", self.workspace)

    def run(self, script, variables):
        enter(self.root, script, self.variables | variables, self.user, self.folders)
