"""Reads the suites from testing/suites.toml, which explains their keys."""

import dataclasses
import difflib
import fnmatch
import os
import sys
from pathlib import Path

if sys.version_info >= (3, 11):
    import tomllib
else:
    import tomli as tomllib

ROOT = Path(__file__).resolve().parents[2]
TARGET = ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target")
TIERS = {1: "make test", 2: "make test-all adds", "nightly": "make test-nightly", None: "by name only"}
STAGES = ["compute", "wait", "mixed", "last"]
INHERITED = ["needs", "command", "variables", "release", "stage", "linux"]


@dataclasses.dataclass(frozen=True)
class Suite:
    name: str
    about: str
    command: str
    tier: int | str | None = None
    needs: list[str] = dataclasses.field(default_factory=list)
    variables: dict = dataclasses.field(default_factory=dict)
    release: bool = False
    stage: str = "compute"
    minutes: int | None = None
    alone: bool = False
    linux: bool = False
    nightly: dict = dataclasses.field(default_factory=dict)

    def nightly_form(self):
        """Returns the suite as the nightly tests run it."""
        return Suite(**overlay(vars(self), self.nightly | {"tier": "nightly"})) if self.nightly else self


def overlay(base, changes):
    """Returns the keys of `base` with `changes` applied. Variables are merged, and other keys are replaced."""
    variables = base.get("variables", {}) | changes.get("variables", {})
    return base | changes | {"variables": variables}


def load():
    """Returns all suites by name. Exits on a mistake, because its suite might silently never run."""
    suites = {}
    for name, keys in tomllib.loads((ROOT / "testing/suites.toml").read_text()).items():
        try:
            suites[name] = parse(name, keys, suites)
        except (TypeError, ValueError) as error:
            sys.exit(f"invalid suite in testing/suites.toml: {error} name={name}")
    return suites


def parse(name, keys, earlier):
    if like := keys.pop("like", None):
        if like not in earlier:
            raise ValueError("`like` must name an earlier suite")
        keys = overlay({key: getattr(earlier[like], key) for key in INHERITED}, keys)

    suite = Suite(name, **keys)
    if suite.tier not in TIERS or suite.stage not in ["idle", *STAGES]:
        raise ValueError("unknown tier or stage")
    nightly = suite.nightly_form()
    if nightly.tier == "nightly" and not nightly.minutes:
        raise ValueError("a nightly suite needs `minutes`")
    return suite


def select(suites, patterns, kind="suite"):
    """Returns the suites with these names, which may have wildcards."""
    selected = {}
    for pattern in patterns:
        names = fnmatch.filter(suites, pattern)
        if not names:
            similar = difflib.get_close_matches(pattern, suites) + fnmatch.filter(suites, f"*{pattern}*")
            hint = f"try {' or '.join(dict.fromkeys(similar))}; " if similar else ""
            sys.exit(f"no {kind} is named {pattern}: {hint}`make suite` lists them all")
        selected |= {name: suites[name] for name in names}
    return list(selected.values())
