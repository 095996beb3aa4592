"""The operations of a busy year, for a company with 100 service instances. See docs/internals/soak-test.md."""

DAYS = 365
HOURS = 24 * DAYS
MINUTES = 60 * HOURS
INSTANCES = 100

RUN_MINUTES = 90
"""The time that the year takes at pace 1."""

OF_SERVICES = {
    "writes": 2 * MINUTES,
    "locks": MINUTES // 2,
    "watches": MINUTES // 2,
    "logins": MINUTES // 4,
    "messages": MINUTES // 10,
    "expiries": MINUTES // 20,
    "elections": MINUTES // 20,
    "deployments": INSTANCES * DAYS,
    "releases": 10 * DAYS,
    "ticks": 5 * HOURS,
}
"""The Python service and the Node service each run one half."""
OF_AGENT = {"lookups": MINUTES // 2, "registrations": INSTANCES * DAYS}
OF_STORE = {"backups": 2 * DAYS, "compactions": 2 * DAYS}


def rates(counts: dict[str, int], pace: float) -> dict[str, float]:
    """Returns the operations per second."""
    return {kind: pace * count / (60 * RUN_MINUTES) for kind, count in counts.items()}
