"""Generates the plan of a scenario from its seed.

A namespace has the one item `value`, such as `r3-late-ac`: a serial number, a flaw, and the names of the instances
that the flaw affects. A good value, such as `r4-good-`, names none.
"""

from __future__ import annotations

import random
from dataclasses import dataclass

NAMES = "abcdef"
CHECKED_KINDS = ["exec-http", "exec-tcp"]
EXEC_KINDS = ["exec", *CHECKED_KINDS]
TYPED_KINDS = ["python", "node"]
FLAWS = ["invalid", "early", "late", "sick"]

DEFAULT_PERIOD = 10.0
"""Seconds for which `config exec` tries a release by default."""
SHORT_PERIOD = 2.0
DEFAULTS_EVERY = 20
"""Each seed that is a multiple of this runs with the default times."""


def harms(value: str, name: str) -> bool:
    """Returns whether the instance cannot run the value."""
    return name in value.split("-")[-1]


@dataclass
class Reader:
    name: str
    kind: str
    boot: float
    """Seconds from a start of the program until it serves."""
    has_cache: bool
    """Whether it has a cache folder, and a disk that outlasts a restart."""


@dataclass
class Incident:
    """An event beside a release. `Scenario.disturb` defines the kinds."""

    kind: str
    moment: str
    """`before`, `during` or `after` the publisher's command."""
    delay: float
    """Seconds from the start of the command, for `during`."""
    names: str
    manner: str


@dataclass
class Episode:
    command: list[str]
    """The words of `folkmoot config`, without the namespace."""
    pause: float
    """Seconds from the end of the command until the next step."""
    incident: Incident | None


@dataclass
class Plan:
    seed: int
    period: float
    readers: list[Reader]
    absent: str
    """The readers that join later, if at all."""
    shares_cache: bool
    """Whether the instances of `config exec` that have a cache all use one folder."""
    recycles: bool
    """Whether the instances of `config exec` keep restarting during the last release."""
    episodes: list[Episode]

    def __str__(self) -> str:
        head = f"seed={self.seed} period={self.period} absent={self.absent!r}"
        head += f" shares_cache={self.shares_cache} recycles={self.recycles}"
        return "\n  ".join(map(str, [head, *self.readers, *self.episodes]))


def generate(seed: int) -> Plan:
    dice = random.Random(seed)
    period = DEFAULT_PERIOD if seed % DEFAULTS_EVERY == 0 else SHORT_PERIOD

    # In a small fleet of one kind, a single wrong restart already takes the majority down.
    names = NAMES[: dice.choice([1, 2, 2, 2, 3, 3, 3, 3, 4, 5, 6])]
    mixed = [*EXEC_KINDS, "render", *TYPED_KINDS]
    kinds = dice.choices([["exec"], EXEC_KINDS, ["render"], TYPED_KINDS, mixed], [3, 5, 3, 1, 8])[0]
    readers = [_reader(dice, name, dice.choice(kinds), period) for name in names]
    absent = names[-1] if len(names) > 2 and dice.random() < 0.3 else ""
    shares_cache = dice.random() < 0.2
    recycles = dice.random() < 0.3

    episodes: list[Episode] = []
    length = dice.randint(2, 4)
    while len(episodes) < length:
        for command in _commands(dice, len(episodes) + 1, names, shares_cache):
            wait = dice.choice([[], ["--wait"], ["--wait"], ["--rollback-on-reject"]])
            pause = dice.choice([0, 0, 0.5] if wait else [0, 0.3, 1, 2]) * period
            incident = _incident(dice, command[0], readers, absent, period) if dice.random() < 0.7 else None
            episodes.append(Episode(command + wait, pause, incident))
    return Plan(seed, period, readers, absent, shares_cache, recycles, episodes)


def _reader(dice: random.Random, name: str, kind: str, period: float) -> Reader:
    boots = [0, 0.1, 0.4]
    # Only a check can show that a program is still starting after its check period.
    if kind in CHECKED_KINDS:
        boots.append(1.25)
    return Reader(name, kind, dice.choice(boots) * period, has_cache=dice.random() < 0.5)


def _some(dice: random.Random, names: str) -> str:
    return "".join(sorted(dice.sample(names, dice.randint(1, len(names)))))


def _commands(dice: random.Random, serial: int, names: str, shares_cache: bool) -> list[list[str]]:
    # A shared cache holds the values that any one instance has accepted, so it suits only instances that are alike.
    victims = names if shares_cache or dice.random() < 0.7 else _some(dice, names)
    value = f"r{serial}-good-" if dice.random() < 0.3 else f"r{serial}-{dice.choice(FLAWS)}-{victims}"
    release = ["set", "value", value]

    match dice.choice(["release", "release", "rollback", "rollout"]):
        case "rollback":
            return [release] + [["rollback"]] * dice.choice([1, 1, 2])
        case "rollout":
            selection = dice.choice([f"--label=id={dice.choice(names)}", "--percent=50"])
            wider = dice.choice([[], [], [["rollout", "--percent=90"]]])
            return [[*release, selection], *wider, [dice.choice(["promote", "abort"])]]
        case _:
            return [release]


def _incident(dice: random.Random, verb: str, readers: list[Reader], absent: str, period: float) -> Incident:
    has_files = any(reader.kind == "render" for reader in readers)
    weights = {
        "restart": 6,
        "recycle": 5,
        "replace": 4,
        "replace-into-outage": 2,
        "restart-offline": 2,
        "leave": 1,
        "join": 8 if absent else 0,
        "outage": 4,
        "long-outage": 2,
        "backend": 8 if has_files else 0,
        # The value that any other command publishes would depend on the race.
        "rival": 3 if verb == "set" else 0,
        "typo": 1,
    }
    kind = dice.choices(list(weights), list(weights.values()))[0]

    everyone = "".join(reader.name for reader in readers)
    if kind == "join":
        names = absent
    elif kind == "recycle":
        names = everyone
    elif kind == "leave" or dice.random() < 0.7:
        names = dice.choice(everyone)
    else:
        names = _some(dice, everyone)

    manners = ["silence", "reset"] if kind.endswith("outage") else ["terminate", "kill", "crash"]
    moment = dice.choice(["before", "during", "during", "after", "after"])
    return Incident(kind, moment, round(dice.random() ** 2 * 2 * period, 2), names, dice.choice(manners))
