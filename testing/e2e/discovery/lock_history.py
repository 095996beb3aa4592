"""A model of Consul's keys, locks and sessions, and a search for a linearization of a history.

testing/checkers orders operations by the revisions in etcd's responses. Consul's API answers a write only with true or
false, so the order must be searched. Every written value is unique, so a value and its holder identify a version.
"""

import heapq
import math
from collections import defaultdict, namedtuple

KEYS = ("lock", "data")
UNKNOWN = "unknown"
"""The result of an operation that may take effect at any time after its start, or never."""
REFUSED = "refused"
STATES_MAX = 2_000_000

Session = namedtuple("Session", "id behavior")
Version = namedtuple("Version", "value holder")
State = namedtuple("State", "versions ended", defaults=[(None,) * len(KEYS), frozenset()])
Step = namedtuple("Step", "verb key value session expected", defaults=[None] * 4)
"""One verb of `txn`, or `read` or `end`. `expected` is the version whose index was sent, and None for index 0."""
Operation = namedtuple("Operation", "steps start end result agent", defaults=[math.inf, UNKNOWN, None])
"""Atomic steps. The result is UNKNOWN, REFUSED, or a tuple of the versions that were read."""


def apply(state, steps):
    """Returns the next state and the result. Sessions have no lock delay."""
    versions = dict(zip(KEYS, state.versions))
    ended = state.ended
    read = []

    for step in steps:
        current = versions.get(step.key)
        holder = current and current.holder
        is_expected = current == step.expected
        match step.verb:
            case "read":
                read.append(current)
            case "set" | "cas" if step.verb == "set" or is_expected:
                versions[step.key] = Version(step.value, holder)
            case "delete-cas" if is_expected or not current:
                versions[step.key] = None
            case "lock" if holder in (None, step.session.id) and step.session not in ended:
                versions[step.key] = Version(step.value, step.session.id)
            case "unlock" if holder == step.session.id:
                versions[step.key] = Version(step.value, None)
            case "check-session" if holder == step.session.id:
                pass
            case "end":
                ended |= {step.session}
                for key, version in versions.items():
                    if version and version.holder == step.session.id:
                        versions[key] = None if step.session.behavior == "delete" else Version(version.value, None)
            case _:
                return state, REFUSED
    return State(tuple(versions.values()), ended), tuple(read)


def changes_nothing(operation):
    return operation.result == REFUSED or all(step.verb == "read" for step in operation.steps)


def find_violation(history):
    """Returns None if the history is linearizable, and otherwise describes the furthest point of any order."""
    definite = sorted((op for op in history if op.result != UNKNOWN), key=lambda op: op.end)
    optional = [op for op in history if op.result == UNKNOWN and not changes_nothing(op)]

    def successors(state, left, used):
        """`left` has the positions of the definite operations to be placed, and `used` those of optional ones."""
        deadline = definite[left[0]].end
        found = []
        for at, position in enumerate(left):
            operation = definite[position]
            if operation.start > deadline:
                continue
            after, result = apply(state, operation.steps)
            if result == operation.result:
                found.append((after, left[:at] + left[at + 1 :], used))
                # No order gains anything by postponing such an operation.
                if changes_nothing(operation):
                    return found[-1:]

        for position, operation in enumerate(optional):
            if operation.start <= deadline and position not in used:
                after, _ = apply(state, operation.steps)
                found.append((after, left, used | {position}))
        return found

    # The order that has come furthest goes on, so a correct history needs little backtracking.
    queue = [((), State(), tuple(range(len(definite))), frozenset())]
    visited = defaultdict(list)
    count = 0
    while queue:
        _, *point = heapq.heappop(queue)
        if not point[1]:
            return None
        for state, left, used in successors(*point):
            # An order that has come here with fewer optional operations can do all that this one can.
            earlier = visited[state, left]
            if not any(fewer <= used for fewer in earlier):
                earlier.append(used)
                count += 1
                heapq.heappush(queue, ((len(left), len(used), count), state, left, used))
        assert count < STATES_MAX, "the search is too large, the history is undecided"

    state, left = max(visited, key=lambda point: point[1][0], default=(State(), [0]))
    return f"no order explains {definite[left[0]]} after {state.versions}"
