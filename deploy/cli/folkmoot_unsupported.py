"""The command of the wheel that pip selects if no wheel with a binary fits the platform."""

import platform
import sys


def main() -> None:
    sys.exit(
        "folkmoot: package has no binary for this platform, it needs macOS or Linux with a recent glibc: "
        "use WSL or the container image, or build from source and set FOLKMOOT_BINARY for the test fixtures "
        f"platform={platform.platform()}"
    )
