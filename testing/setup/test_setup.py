"""Runs scripts/setup on imitations of other systems. Their PATH has only stubs and a few basic programs."""

import itertools
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

SETUP = Path(__file__).resolve().parents[2] / "scripts/setup"
BASICS = ["bash", "sh", "env", "sed", "grep", "cat", "chmod", "mkdir", "rm", "true"]
# A compiler that can link only against the files that a test has marked.
COMPILER = 'cat >/dev/null; for word; do case $word in */libclang*) [ "$(cat "$word")" = good ] || exit 1;; esac; done'
WORKING = {
    "cargo": "echo cargo 1.90.0",
    "cc": COMPILER,
    "c++": COMPILER,
    "make": "",
    "node": "",
    "npm": "",
    "python3": "",
    "ps": "",
    "go": "echo go version go1.99.0",
}
# For each package manager, its command and the packages of the C++ compiler, libclang and Node.
COMMANDS = {
    "apt-get": ("sudo apt-get install", "g++", "libclang-dev", "nodejs npm"),
    "dnf": ("sudo dnf install", "gcc-c++", "clang-devel", "nodejs npm"),
    "pacman": ("sudo pacman -S --needed", "gcc", "clang", "nodejs npm"),
    "zypper": ("sudo zypper install", "gcc-c++", "clang-devel", "nodejs npm"),
}


class Machine:
    """A system with all that the build needs, whose user isn't root and has no sudo."""

    def __init__(self, folder, manager):
        self.folder = Path(tempfile.mkdtemp(dir=folder))
        self.bin = self.folder / "bin"
        self.bin.mkdir()
        for name in BASICS:
            (self.bin / name).symlink_to(shutil.which(name))
        for name, script in WORKING.items():
            self.stub(name, script)
        self.stub("id", "echo 1000")
        self.stub("uname", "echo Linux")

        self.calls = self.folder / "calls"
        self.calls.touch()
        self.record = f'echo "$*" >>{self.calls}'
        self.stub(manager, self.record)
        if manager == "apt-get":
            self.stub("dpkg-query", "")

        self.libclang = self.folder / "lib64/libclang.so.18.1"
        self.libclang.parent.mkdir()
        self.libclang.write_text("good")
        self.env = {"PATH": self.bin, "HOME": self.folder, "ROCKSDB_COMPILE": "1"}
        self.env["LIBCLANG_PATH"] = self.libclang.parent

    def stub(self, name, script):
        (self.bin / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.bin / name).chmod(0o755)

    def remove(self, *tools):
        for tool in tools:
            (self.libclang if tool == "libclang" else self.bin / tool).unlink()

    def setup(self, group, **variables):
        return subprocess.run([SETUP, group], env=self.env | variables, capture_output=True, text=True, check=False)

    def installations(self):
        return [call for call in self.calls.read_text().splitlines() if call.startswith("install -y")]


class Setup(unittest.TestCase):
    def machine(self, manager="apt-get"):
        folder = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, folder)
        return Machine(folder, manager)

    def test_a_system_that_lacks_only_optional_tools_builds_in_silence(self):
        for manager in COMMANDS:
            machine = self.machine(manager)
            result = machine.setup("build")
            self.assertEqual((result.returncode, result.stderr, machine.calls.read_text()), (0, "", ""))

    def test_one_message_has_the_command_for_exactly_what_is_missing(self):
        tools = ["c++", "libclang", "node"]
        subsets = [subset for count in (1, 2, 3) for subset in itertools.combinations(tools, count)]
        for (manager, (command, *packages)), missing in itertools.product(COMMANDS.items(), subsets):
            with self.subTest(manager=manager, missing=missing):
                machine = self.machine(manager)
                machine.remove(*missing)

                result = machine.setup("build")

                expected = " ".join(packages[tools.index(tool)] for tool in tools[2:] + tools[:2] if tool in missing)
                self.assertEqual(result.returncode, 1)
                self.assertEqual(result.stderr.count("setup:"), 1)
                self.assertIn(f"\n    {command} {expected}\n", result.stderr)
                self.assertEqual(machine.installations(), [])

    def test_the_message_of_the_tests_includes_the_build_and_an_old_rust(self):
        machine = self.machine("dnf")
        machine.remove("c++", "ps", "go")
        machine.stub("cargo", "echo cargo 1.65.0")
        machine.stub("python3", "exit 1")

        message = machine.setup("test").stderr

        self.assertIn("sudo dnf install gcc-c++ curl unzip python3 procps-ng\n", message)
        self.assertIn("Rust 1.90 or newer", message)

    def test_a_build_without_rocksdb_and_the_console_needs_none_of_their_tools(self):
        machine = self.machine()
        machine.remove("c++", "libclang", "node")
        self.assertEqual(machine.setup("build", ROCKSDB="no", CONSOLE="no").returncode, 0)

    def test_libclang_is_found_where_bindgen_looks_but_only_if_it_links(self):
        machine = self.machine("dnf")
        self.assertEqual(machine.setup("build", LIBCLANG_PATH=machine.libclang).returncode, 0)
        del machine.env["LIBCLANG_PATH"]
        self.assertEqual(machine.setup("build").returncode, 1)
        self.assertEqual(machine.setup("build", LD_LIBRARY_PATH=machine.libclang.parent).returncode, 0)

        machine.stub("llvm-config", f"echo {machine.folder}")
        self.assertEqual(machine.setup("build").returncode, 0)
        machine.libclang.rename(machine.libclang.with_name("libclang-cpp.so.18"))
        self.assertEqual(machine.setup("build").returncode, 1)
        machine.libclang.write_text("for another processor")
        self.assertEqual(machine.setup("build").returncode, 1)

    def test_a_mac_is_sent_to_apples_tools_and_to_homebrew(self):
        machine = self.machine("brew")
        machine.stub("uname", "echo Darwin")
        machine.stub("cc", "exit 1")
        machine.remove("node")

        message = machine.setup("test").stderr

        self.assertIn("    xcode-select --install\n    brew install protobuf node\n", message)

    def test_sudo_installs_on_debian_and_prints_the_command_first(self):
        machine = self.machine()
        machine.remove("node")
        machine.stub("sudo", 'exec "$@"')
        installs_node = (
            f'case "$*" in "install -y"*) echo unpacking >&2; cat <{machine.bin}/npm >{machine.bin}/node;; esac'
        )
        machine.stub("apt-get", f"{machine.record}; {installs_node}; chmod -f +x {machine.bin}/node; true")

        result = machine.setup("build")

        [installation] = machine.installations()
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertTrue(installation.endswith(" nodejs npm ccache curl ca-certificates unzip zstd bzip2"))
        self.assertIn(f"apt-get {installation}\nunpacking", result.stderr)

    def test_an_optional_package_that_the_system_does_not_offer_is_left_out(self):
        machine = self.machine()
        machine.remove("node")
        machine.stub("id", "echo 0")
        machine.stub("apt-get", f'{machine.record}; case "$*" in *ccache*) exit 100;; esac')

        machine.setup("build")

        [installation] = machine.installations()
        self.assertTrue(installation.endswith(" nodejs npm curl ca-certificates unzip zstd bzip2"))

    def test_a_package_that_is_too_old_is_not_recommended_again(self):
        machine = self.machine()
        machine.stub("id", "echo 0")
        machine.stub("python3", "exit 1")

        result = machine.setup("python")

        self.assertEqual(result.returncode, 1)
        self.assertIn("PYTHON=", result.stderr)
        self.assertNotIn("sudo", result.stderr)

    def test_a_clone_with_a_space_in_its_path_is_refused(self):
        clone = self.machine().folder / "my code"
        clone.mkdir()
        command = ["make", "--dry-run", "-f", SETUP.parents[1] / "Makefile", "cli-packages"]
        self.assertIn(
            "has a space", subprocess.run(command, cwd=clone, capture_output=True, text=True, check=False).stderr
        )

    def test_a_refused_sudo_ends_with_the_same_message(self):
        machine = self.machine()
        machine.remove("node")
        machine.stub("sudo", "exit 1")
        self.assertIn("\n    sudo apt-get install nodejs npm\n", machine.setup("build").stderr)

    def test_no_server_is_installed_or_recommended_on_debian(self):
        for user_id in 0, 1000:
            machine = self.machine()
            machine.stub("id", f"echo {user_id}")

            result = machine.setup("test-all")

            self.assertIn("maven", result.stderr)
            self.assertNotRegex(result.stderr + machine.calls.read_text(), "etcd|redis|prometheus|haproxy")


if __name__ == "__main__":
    unittest.main()
