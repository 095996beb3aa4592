#!/usr/bin/env python3
"""Builds the Swift SDK, and runs its test program against a new member.

usage: sdk-swift/check.py FOLKMOOT LIBRARY BUILD_FOLDER

It uses the installed Swift. Without one, it installs that of Debian 13 into the cache, and runs it with Bubblewrap.
"""

import shutil
import subprocess
import sys
from pathlib import Path

PACKAGE = Path(__file__).resolve().parent
ROOT = PACKAGE.parent
sys.path.append(str(ROOT / "testing/harness/python"))
from harness import Site, exit_on_signals


def swift_command(folders):
    """Returns a command that runs Swift with access to these folders."""
    if shutil.which("swiftc"):
        return ["swift"]

    debian = subprocess.check_output([ROOT / "scripts/setup", "which-swift-root"], text=True).strip()
    command = ["bwrap", "--die-with-parent", "--bind", debian, "/", "--dev", "/dev", "--proc", "/proc"]
    for folder in folders:
        command += ["--bind", folder, folder]
    return [*command, "--setenv", "PATH", "/usr/bin", "swift"]


def main():
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    folkmoot, library, build = (Path(argument).resolve() for argument in sys.argv[1:])
    build.mkdir(parents=True, exist_ok=True)
    exit_on_signals()

    swift = swift_command([PACKAGE, library.parent, build])
    flags = ["--package-path", PACKAGE, "--scratch-path", build]
    for linker_flag in f"-L{library.parent}", "-rpath", library.parent:
        flags += ["-Xlinker", linker_flag]

    with Site(folkmoot=folkmoot) as site:
        member = site.member().start()
        arguments = [member.endpoint, str(member.process.pid)]
        checked = subprocess.run([*swift, "run", *flags, "FolkmootCheck", *arguments], check=False)
    sys.exit(checked.returncode)


if __name__ == "__main__":
    main()
