"""Chooses the cases of a test that `make release-check` runs, from its parameters alone.

Each test that has long cases gets at least one, and each value of each parameter occurs at least
once, here or in CI. Products of parameters are left to `make long`. Two kinds of parameter get only
a share of their values; the share depends on the test's name alone.
"""

import math
import zlib
from collections.abc import Hashable, Sequence

#: The parameters that only repeat a test with other random draws, if their values are numbers.
SEEDS = {"block", "campaign", "chunk", "round_", "run", "seed", "world"}
#: One of this many seeds runs.
SEED_BUDGET = 10
#: The parameter of the client's tests that names a proxy or load balancer. One of them runs.
INTERMEDIARY = "in_between"

Case = dict[str, object]
Value = tuple[str, Hashable]


def choose(long: Sequence[Case], in_ci: Sequence[Case], rotation: str) -> list[int]:
    """Return the positions in `long` of the cases to run; `rotation` decides among equals."""
    turn = zlib.crc32(rotation.encode())
    values = [_values(case) for case in long]
    wanted = _wanted(values, turn) - {value for case in in_ci for value in _values(case)}
    unwanted = {value for case in values for value in case if _is_shared_out(value)} - wanted
    order = [(turn + step) % len(long) for step in range(len(long))]
    chosen = []
    while long and (wanted or not chosen):
        best = max(order, key=lambda at: (len(values[at] & wanted), -len(values[at] & unwanted)))
        chosen.append(best)
        wanted -= values[best]
    return sorted(chosen)


def _wanted(cases: list[set[Value]], turn: int) -> set[Value]:
    """All values, except that seeds and intermediaries have only their share."""
    wanted = set()
    shared_out: dict[str, dict[Value, None]] = {}
    for case in cases:
        for value in case:
            if _is_shared_out(value):
                shared_out.setdefault(value[0], {})[value] = None
            else:
                wanted.add(value)
    for name, found in shared_out.items():
        values = list(found)
        count = 1 if name == INTERMEDIARY else math.ceil(len(values) / SEED_BUDGET)
        wanted.update(values[(turn + step) % len(values)] for step in range(count))
    return wanted


def _is_shared_out(value: Value) -> bool:
    name, content = value
    if name == INTERMEDIARY:
        return content is not None
    return name in SEEDS and type(content) is int


def _values(case: Case) -> set[Value]:
    return {(name, _identity(content)) for name, content in case.items()}


def _identity(content: object) -> Hashable:
    """What tells a value from others. pytest gives all cases the same object for one value."""
    try:
        hash(content)
    except TypeError:
        return "object", id(content)
    return content
