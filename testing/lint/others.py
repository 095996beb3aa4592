"""Lints each source file that no other lint reads, and type-checks it unless it's a test.

usage: make suite NAME=lint.others

The files in unlinted.txt are older than this check, which leaves them alone. That list only shrinks.
"""

import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

from linters import LINTERS, ROOT

UNLINTED = Path(__file__).with_name("unlinted.txt")
# Extensions and interpreters.
LANGUAGES = {
    "python": ".py .pyi python",
    "go": ".go",
    "javascript": ".js .cjs .mjs .jsx .ts .cts .mts .tsx .svelte node",
    "shell": ".sh .bash sh bash",
    "java": ".java",
    "kotlin": ".kt .kts",
    "ruby": ".rb ruby",
}
# The other variants of the suite `lint` both lint and type-check these. The last one is generated.
COVERED = [
    r"(sdk-python/(python|tests|bench)|testkit/python)/.*\.pyi?",
    r"examples/([^/]+/)?[^/]+\.py",
    r"(sdk-go/.*|examples/[^/]+/[^/]+)\.go",
    r"sdk-node/(src|test)/.*\.m?ts",
    r"sdk-node/native\..*",
]
INTERPRETER = re.compile(rb"#! *\S*/(?:env +(?:-S +)?)?([a-z]+)")


def language_of(path: Path) -> str | None:
    """Returns the language of a source file, by its extension or else by its interpreter."""
    by_mark = {mark: language for language, marks in LANGUAGES.items() for mark in marks.split()}
    if path.suffix in by_mark:
        return by_mark[path.suffix]

    with path.open("rb") as file:
        interpreter = INTERPRETER.match(file.readline())
    if interpreter and interpreter[1].decode() not in by_mark:
        sys.exit(f"no linter reads the language of {path}: add one to testing/lint")
    return by_mark[interpreter[1].decode()] if interpreter else None


def uncovered_files() -> dict[str, str]:
    """Returns the language of each source file that no other lint reads."""
    listing = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=ROOT)
    names = [name for name in listing.decode().split("\0") if (ROOT / name).is_file()]
    uncovered = [name for name in names if not re.fullmatch("|".join(COVERED), name)]
    return {name: language for name in uncovered if (language := language_of(ROOT / name))}


def main() -> None:
    """Prints the findings, and exits with 1 if there are any."""
    files = uncovered_files()
    unlinted = set(UNLINTED.read_text().splitlines())
    findings = [f"{name} is gone: rename or remove it in {UNLINTED.name}" for name in sorted(unlinted - set(files))]

    by_language = defaultdict(list)
    for name in sorted(set(files) - unlinted):
        by_language[files[name]].append(ROOT / name)
    for language, paths in by_language.items():
        findings.extend(LINTERS[language](paths))

    print(*findings, f"linted {sum(map(len, by_language.values()))} files", sep="\n")
    sys.exit(1 if findings else 0)


if __name__ == "__main__":
    main()
