"""Installs the command in every supported way, checks that all behave alike, and runs the README's example.

The `packages.installs` suite runs this in a Debian 11 without compilers and without a network. PACKAGES and SDKS name the
folders of the packages. That system has no pytest, so the file uses only the standard library of its Python 3.9.
"""

import contextlib
import json
import os
import pty
import re
import shutil
import signal
import subprocess
import tempfile
import time
import unittest
import urllib.request
from pathlib import Path

HANG_SECONDS = 300
NPM_INSTALL = "npm install --offline --no-audit --no-fund"
PIP_INSTALL = 'python3 -m venv venv && venv/bin/pip install --no-index --find-links "$PACKAGES"'
TOOLS = Path("/opt/tools")


def new_folder():
    # The space finds missing quotes.
    return Path(tempfile.mkdtemp(prefix="an install "))


def shell(script, folder):
    return subprocess.run(script, shell=True, cwd=folder, capture_output=True, text=True, timeout=HANG_SECONDS)


def setUpModule():
    compilers = list(filter(shutil.which, ["cc", "gcc", "clang", "ld", "make", "rustc", "cargo"]))
    assert not compilers, f"system has compilers, run make suite NAME=packages.installs found={compilers}"


class Installation:
    """The tests of each way to install. `script` installs the command as `path`."""

    script: str
    path: str

    @classmethod
    def setUpClass(cls):
        folder = new_folder()
        cls.command = folder / cls.path

        start = time.monotonic()
        installed = shell(cls.script, folder)
        assert installed.returncode == 0, installed

        log = folder / "log"
        with log.open("w") as output:
            member = subprocess.Popen([cls.command, "dev"], cwd=folder, stdout=output, stderr=output)
        cls.addClassCleanup(cls.stop, member)
        while cls.folkmoot("put", "hello", "world").returncode != 0:
            assert member.poll() is None and time.monotonic() < start + HANG_SECONDS, log.read_text()
        print(f"\n{cls.__name__}: first put after {time.monotonic() - start:.1f} s", flush=True)

    @staticmethod
    def stop(member):
        member.terminate()
        # After its shutdown, a member raises the signal again.
        assert member.wait(HANG_SECONDS) == -signal.SIGTERM, member

    @classmethod
    def folkmoot(cls, *arguments, stdin=b""):
        return subprocess.run([cls.command, *arguments], input=stdin, capture_output=True, timeout=HANG_SECONDS)

    def setUp(self):
        # The signal ends a test that hangs in a read.
        signal.alarm(HANG_SECONDS)
        self.addCleanup(signal.alarm, 0)

    def test_arguments_and_input_arrive_unchanged(self):
        key = "a \"key\" with 'quotes', $HOME and *"
        value = bytes(range(256)) * 1000
        self.assertEqual(self.folkmoot("put", key, stdin=value).returncode, 0)
        self.assertEqual(self.folkmoot("get", key).stdout, b"%s\n%s\n" % (key.encode(), value))

    def test_the_exit_status_is_that_of_the_binary(self):
        self.assertEqual(self.folkmoot("lock", "job", "--", "sh", "-c", "exit 42").returncode, 42)

    def test_sigkill_reaches_the_binary(self):
        with subprocess.Popen([self.command, "watch", "--rev", "1", "hello"], stdout=subprocess.PIPE) as watch:
            self.assertEqual(watch.stdout.readline(), b"PUT\n")
            program = Path(f"/proc/{watch.pid}/exe").resolve()
            watch.kill()
        self.assertEqual(program.name, "folkmoot")
        self.assertEqual(watch.returncode, -signal.SIGKILL)

    def test_a_child_has_the_terminal_and_receives_ctrl_c(self):
        # The read returns only when the child is in the foreground.
        script = "trap 'exit 7' INT; test -t 1 && test -t 2 && read _ && echo ready && while :; do sleep 0.1; done"
        pid, terminal = pty.fork()
        if pid == 0:
            # A background job inherits an ignored SIGINT.
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            os.execv(self.command, [self.command, "lock", "terminal", "--", "sh", "-c", script])

        with open(terminal, "r+b", buffering=0) as screen:
            screen.write(b"\n")
            self.assertIn(b"ready\r\n", screen)
            screen.write(b"\x03")
            _, status = os.waitpid(pid, 0)
        self.assertEqual(os.waitstatus_to_exitcode(status), 7)


class InstallScript(Installation, unittest.TestCase):
    script = 'mkdir latest && ln -s "$PACKAGES" latest/download && sh /install.sh --from file:///proc/$$/cwd --to bin'
    path = "bin/folkmoot"


class Deb(Installation, unittest.TestCase):
    script = 'dpkg --install "$PACKAGES"/*.deb'
    path = "/usr/bin/folkmoot"


class Pip(Installation, unittest.TestCase):
    script = f"{PIP_INSTALL} folkmoot-cli"
    path = "venv/bin/folkmoot"


class NpmGlobal(Installation, unittest.TestCase):
    script = f'{NPM_INSTALL} --global --prefix . "$PACKAGES"/*.tgz'
    path = "bin/folkmoot"


class NpmProject(Installation, unittest.TestCase):
    script = f'{NPM_INSTALL} --ignore-scripts --prefix . "$PACKAGES"/*.tgz'
    path = "node_modules/.bin/folkmoot"


class NoBinary(unittest.TestCase):
    def assert_fails(self, script, folder, message):
        result = shell(script, folder)
        self.assertEqual(result.returncode, 1)
        self.assertRegex(result.stderr, message)

    def test_the_wheel_for_other_platforms_names_the_problem(self):
        install = f"{PIP_INSTALL} --platform win_amd64 --no-deps --target site folkmoot-cli"
        self.assert_fails(
            f"{install} && PYTHONPATH=site site/bin/folkmoot", new_folder(), "no binary for this platform"
        )

    def test_the_npm_package_names_the_missing_package_or_the_platform(self):
        folder = new_folder()
        install = f'{NPM_INSTALL} --prefix . "$PACKAGES"/folkmoot-cli-[0-9]*.tgz'
        self.assert_fails(f"{install} && {NpmProject.path}", folder, "is missing.* package=folkmoot-cli-linux-")

        (folder / "s390x.js").write_text("Object.defineProperty(process, 'arch', { value: 's390x' })")
        on_s390x = f"NODE_OPTIONS=--require=./s390x.js {NpmProject.path}"
        self.assert_fails(on_s390x, folder, "no binary for this platform.* platform=linux-s390x")


class OldestGlibc(unittest.TestCase):
    """Starts each program with the loader and the libraries of glibc 2.28, in place of those of the system."""

    def setUp(self):
        [libraries] = TOOLS.glob("*/sysroot/lib64")
        self.loader = [libraries / "ld-2.28.so", "--library-path", libraries]
        self.folder = new_folder()
        signal.alarm(HANG_SECONDS)
        self.addCleanup(signal.alarm, 0)
        self.assertEqual(self.python("import os; print(os.confstr('CS_GNU_LIBC_VERSION'))"), "glibc 2.28")

    def install(self, script):
        installed = shell(script, self.folder)
        self.assertEqual(installed.returncode, 0, installed)

    def output(self, *command):
        return subprocess.check_output([*self.loader, *command], cwd=self.folder, text=True).strip()

    def python(self, program):
        return self.output(TOOLS / "bin/python", "-c", program)

    def spawn(self, *command, **variables):
        process = subprocess.Popen([*self.loader, *command], cwd=self.folder, env=os.environ | variables)
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)
        return process

    def until(self, process, condition):
        """Waits while the process is alive. A refused connection or a failed command counts as "not yet"."""
        while process.poll() is None:
            with contextlib.suppress(OSError, subprocess.CalledProcessError):
                if condition():
                    return
            time.sleep(0.2)
        self.fail(f"process has exited: {process}")

    def test_the_example_of_the_readme_follows_its_configuration_and_runs_its_job(self):
        [program] = re.findall(r"```python\n(.*?)```", Path("/README.md").read_text(), re.S)
        (self.folder / "main.py").write_text(program)
        self.install('tar -xf "$PACKAGES"/folkmoot-*.tar.gz --strip-components=1')
        self.install(f'{TOOLS}/bin/python -m pip install --no-index --find-links "$SDKS" --target . folkmoot')
        folkmoot = self.folder / "bin/folkmoot"

        member = self.spawn(folkmoot, "dev")
        self.until(member, lambda: self.output(folkmoot, "config", "set", "users", "rps", "250"))
        service = self.spawn(TOOLS / "bin/python", "-m", "uvicorn", "main:app", FOLKMOOT_ENDPOINTS="127.0.0.1:2379")

        self.until(service, lambda: json.load(urllib.request.urlopen("http://127.0.0.1:8000/limits")) == {"rps": 250})
        self.until(service, lambda: "42" in self.output(folkmoot, "get", "apps/users/cursor"))
        self.until(service, lambda: ":8000" in self.output(folkmoot, "registry", "list", "users"))

    def test_the_sdk_for_node_loads(self):
        cpu = "x64" if os.uname().machine == "x86_64" else "arm64"
        self.install(f'{NPM_INSTALL} --prefix . "$SDKS"/folkmoot-[0-9]*.tgz "$SDKS"/folkmoot-linux-{cpu}-gnu-*.tgz')
        self.assertEqual(self.output(TOOLS / "bin/node", "--print", "typeof require('folkmoot').Client"), "function")

    def test_the_library_of_the_gem_and_the_jar_loads(self):
        self.install('tar -xOf "$SDKS"/folkmoot-*-$(uname -m)-linux.gem data.tar.gz | tar -xz')
        self.python("import ctypes; ctypes.CDLL('lib/folkmoot/libfolkmoot_ffi.so').folkmoot_version()")


if __name__ == "__main__":
    unittest.main()
