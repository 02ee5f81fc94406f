"""The targets of `make fuzz` still run, and what it has found stays mended."""

import pytest

from pykvd.store.archive.changes import Changes
from tests.fuzz.targets import TARGETS


@pytest.mark.parametrize("name", TARGETS)
def test_a_target_bears_its_seeds(name):
    seeds = TARGETS[name].seeds()
    assert seeds
    for seed in seeds[:20]:
        TARGETS[name].run(seed)


@pytest.mark.timeout(20)
def test_a_count_of_records_beyond_the_object_is_refused_at_once():
    empty = b"".join(Changes([], [], []).encode(1))
    with pytest.raises(ValueError, match="4294967295 ids"):
        Changes.decode(empty[:-5] + b"\xff" * 4 + empty[-1:], 1)
