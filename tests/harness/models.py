"""How much of the random tests `make check` runs, and how much `make long`."""

from __future__ import annotations

import os
import secrets
from functools import lru_cache
from random import Random
from typing import Any

import pytest
from hypothesis import settings

LONG_FACTOR = 10
SHORT_DIVISOR = 2
#: `make long LONG_SEED=n` sets it.
SEED_VARIABLE = "PYKVD_TEST_SEED"


def model_settings(*, max_examples: int, **more: Any) -> settings:
    """Fewer and the same examples at every run; more and new ones in the profile long."""
    if settings.get_current_profile_name() == "long":
        return settings(max_examples=max_examples * LONG_FACTOR, **more)
    return settings(max_examples=max_examples // SHORT_DIVISOR, derandomize=True, **more)


def seeds(count: int, *, short: int) -> list[object]:
    """Seeds to parametrize a test with; all but the first `short` are left to `make long`."""
    later = [pytest.param(seed, marks=pytest.mark.long) for seed in range(short, count)]
    return [*range(short), *later]


def new_seed() -> int:
    """A random seed; with SEED_VARIABLE set, a test gets the same ones at every run."""
    given = os.environ.get(SEED_VARIABLE)
    if not given:
        return secrets.randbits(32)
    return _drawer(given, os.environ.get("PYTEST_CURRENT_TEST")).getrandbits(32)


def new_seeds(block: int, count: int) -> range:
    """Successive seeds from a random one on; with SEED_VARIABLE set, the blocks follow that one."""
    first = int(os.environ.get(SEED_VARIABLE) or new_seed()) + block * count
    return range(first, first + count)


@lru_cache(maxsize=1)
def _drawer(seed: str, test: str | None) -> Random:
    return Random(f"{seed} {test}")
