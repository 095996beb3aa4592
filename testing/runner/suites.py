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
TIERS = [1, 2, "release", "nightly", "manual"]
LONG_TIERS = ["release", "nightly"]
STAGES = ["compute", "wait", "mixed", "last"]


@dataclasses.dataclass(frozen=True)
class Suite:
    name: str
    about: str
    tier: int | str
    # Empty if the suite only stands for its variants.
    command: str = ""
    needs: list[str] = dataclasses.field(default_factory=list)
    variables: dict = dataclasses.field(default_factory=dict)
    optimised: bool = False
    stage: str = "compute"
    minutes: int = 0
    alone: bool = False
    linux: bool = False
    root: bool = False

    @property
    def family(self) -> str:
        """The name without the variant."""
        return self.name.partition(".")[0]


def load():
    """Returns all suites and variants by name. Exits on a mistake, because its suite might silently never run."""
    suites = {}
    for name, table in tomllib.loads((ROOT / "testing/suites.toml").read_text()).items():
        try:
            suites |= {suite.name: suite for suite in parse(name, table)}
        except (TypeError, ValueError) as error:
            sys.exit(f"invalid suite in testing/suites.toml: {error} name={name}")
    return suites


def parse(name, table):
    """Returns a suite, and then its variants."""
    variants = {key: value for key, value in table.items() if isinstance(value, dict) and key != "variables"}
    base = Suite(name, **{key: value for key, value in table.items() if key not in variants})

    family = [base]
    for variant, keys in variants.items():
        tier = variant if variant in LONG_TIERS else base.tier
        variables = base.variables | keys.get("variables", {})
        changes = {"about": "", "tier": tier} | keys | {"name": f"{name}.{variant}", "variables": variables}
        family.append(dataclasses.replace(base, **changes))

    for suite in family:
        if suite.tier not in TIERS or suite.stage not in ["idle", *STAGES]:
            raise ValueError("unknown tier or stage")
        if suite.tier in LONG_TIERS and not suite.minutes:
            raise ValueError("a long suite needs `minutes`")
        if not suite.command and (suite is not base or not variants):
            raise ValueError("`command` is missing")
    return family


def of_tiers(suites, tiers):
    return [suite for suite in suites.values() if suite.command and suite.tier in tiers]


def select(suites, patterns):
    """Returns the suites with these names, which may have wildcards. One without a command yields its variants."""
    selected = {}
    for pattern in patterns:
        names = fnmatch.filter(suites, pattern)
        if not names:
            similar = difflib.get_close_matches(pattern, suites) + fnmatch.filter(suites, f"*{pattern}*")
            hint = f"try {' or '.join(dict.fromkeys(similar))}; " if similar else ""
            sys.exit(f"no suite is named {pattern}: {hint}`make suite` lists them all")

        for suite in map(suites.get, names):
            variants = [one for one in of_tiers(suites, [suite.tier]) if one.family == suite.name]
            selected |= {one.name: one for one in ([suite] if suite.command else variants)}
    return list(selected.values())


def select_long(suites, patterns, is_exact=False):
    """Returns the long runs with these names. A suite's name also selects its long variants."""
    selected = {}
    for pattern in patterns:
        select(suites, [pattern])
        candidates = of_tiers(suites, LONG_TIERS)
        patterns_of_family = [pattern] if is_exact else [pattern, f"{pattern}.*"]
        found = [one for one in candidates if any(fnmatch.fnmatch(one.name, each) for each in patterns_of_family)]
        if not found:
            sys.exit(f"{pattern} has no long run: use `make suite NAME={pattern}`")
        selected |= {one.name: one for one in found}
    return list(selected.values())
