"""How much of the random tests `make test` runs, and how much `make long`."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import settings

LONG_FACTOR = 10
SHORT_DIVISOR = 2


def model_settings(*, max_examples: int, **more: Any) -> settings:
    """Fewer and the same examples at every run; new ones under `--hypothesis-profile=long`."""
    if settings.get_current_profile_name() == "long":
        return settings(max_examples=max_examples * LONG_FACTOR, **more)
    return settings(max_examples=max_examples // SHORT_DIVISOR, derandomize=True, **more)


def seeds(count: int, *, short: int) -> list[object]:
    """Seeds to parametrize a test with; all but the first `short` are left to `make long`."""
    later = [pytest.param(seed, marks=pytest.mark.long) for seed in range(short, count)]
    return [*range(short), *later]
