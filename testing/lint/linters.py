"""The linters and type checkers of each language. Each yields its findings, and a missing program is an error.

Python's and Node's tools must be on the PATH. The others are installed when a file first needs them.
"""

import functools
import itertools
import os
import re
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
NODE_MODULES = ROOT / "sdk-node/node_modules"
TEST_NAME = re.compile(r"test_.*|conftest\.py|.*[._](test|spec)\.\w+")

Findings = Iterator[str]


def check(*command: str | Path, cwd: Path = ROOT, **variables: str) -> Findings:
    """Yields the output of a command if it fails."""
    done = subprocess.run(command, cwd=cwd, env=os.environ | variables, capture_output=True, text=True, check=False)
    if done.returncode:
        yield (done.stdout + done.stderr).strip() or f"{command[0]} failed with status {done.returncode}"


def output(*command: str | Path) -> str:
    """Returns the output of a command that must succeed."""
    return subprocess.check_output(command, cwd=ROOT, text=True).strip()


def by_folder(paths: list[Path]) -> Iterator[tuple[Path, list[Path]]]:
    """Groups files by their folder."""
    for folder, group in itertools.groupby(sorted(paths, key=lambda path: path.parent), lambda path: path.parent):
        yield folder, list(group)


def without_tests(paths: list[Path]) -> list[Path]:
    """Returns the files that need type annotations."""
    return [path for path in paths if not TEST_NAME.fullmatch(path.name)]


def python(paths: list[Path]) -> Findings:
    """Runs ruff and mypy. Older modules have no annotations, so calls to them are allowed."""
    for folder, files in by_folder(paths):
        # The nearest settings apply, or else those of the test tools.
        nearest = [parent / "pyproject.toml" for parent in (folder, *folder.parents, ROOT / "testing")]
        settings = ["--quiet", f"--config={next(filter(Path.exists, nearest))}"]
        yield from check("ruff", "format", "--diff", *settings, *files)
        yield from check("ruff", "check", *settings, *files)

    mypy = ["mypy", "--strict", "--allow-untyped-calls", "--follow-imports=silent", "--scripts-are-modules"]
    for folder, files in by_folder(without_tests(paths)):
        yield from check(*mypy, *files, MYPYPATH=f"{folder}:{ROOT}/testing/harness/python")


def go(paths: list[Path]) -> Findings:
    """Runs gofmt, vet and staticcheck. The last two read whole packages, so findings in other files are dropped."""
    if difference := subprocess.run(["gofmt", "-d", *paths], capture_output=True, text=True, check=False).stdout:
        yield difference

    staticcheck = output("go", "tool", "-C", "scripts/staticcheck", "-n", "staticcheck")
    for folder, files in by_folder(paths):
        older = {path.name for path in folder.glob("*.go") if path not in files}
        for text in [*check("go", "vet", ".", cwd=folder), *check(staticcheck, ".", cwd=folder)]:
            lines = [line for line in text.splitlines() if not line.startswith("#")]
            yield from (line for line in lines if Path(line.partition(":")[0]).name not in older)


def javascript(paths: list[Path]) -> Findings:
    """Runs Biome and tsc. The console's own lint formats and type-checks its files."""
    biome = NODE_MODULES / ".bin/biome"
    settings = ["--colors=off", "--error-on-warnings", f"--config-path={HERE / 'biome.json'}"]
    yield from check(biome, "lint", *settings, *paths)

    outside = [path for path in paths if ROOT / "tools/console/web" not in path.parents and path.suffix != ".svelte"]
    if outside:
        yield from check(biome, "format", *settings, *outside)
    if sources := without_tests(outside):
        modes = ["--ignoreConfig", "--noEmit", "--strict", "--allowJs", "--checkJs", "--skipLibCheck"]
        platform = ["--module", "nodenext", "--types", "node", "--typeRoots", str(NODE_MODULES / "@types")]
        yield from check("node", NODE_MODULES / "typescript/bin/tsc", *modes, *platform, *sources)


def shell(paths: list[Path]) -> Findings:
    """Runs ShellCheck."""
    yield from check(Path(output("scripts/setup", "which-linters")) / "shellcheck", *paths)


@functools.cache
def jvm_linters() -> str:
    """Returns the class path of Checkstyle and ktlint."""
    output("scripts/setup", "jvm")
    with tempfile.NamedTemporaryFile("r") as file:
        goal = ["dependency:build-classpath", f"-Dmdep.outputFile={file.name}"]
        subprocess.run(["mvn", "--batch-mode", "--quiet", "-f", HERE, *goal], check=True)
        return Path(file.name).read_text()


def java(paths: list[Path]) -> Findings:
    """Runs Checkstyle. The compiler checks the types."""
    main = "com.puppycrawl.tools.checkstyle.Main"
    yield from check("java", "-cp", jvm_linters(), main, "-c", HERE / "checkstyle.xml", *paths)


def kotlin(paths: list[Path]) -> Findings:
    """Runs ktlint. The compiler checks the types."""
    yield from check("java", "-cp", jvm_linters(), "com.pinterest.ktlint.Main", *paths)


def ruby(paths: list[Path]) -> Findings:
    """Collects the warnings of Ruby's parser."""
    for path in paths:
        if warnings := subprocess.run(["ruby", "-wc", path], capture_output=True, text=True, check=False).stderr:
            yield warnings


LINTERS: dict[str, Callable[[list[Path]], Findings]] = {
    linter.__name__: linter for linter in (python, go, javascript, shell, java, kotlin, ruby)
}
