"""The targets of `make fuzz` still run, and what it has found stays mended."""

import pytest

from pykvd.store.archive.changes import Changes
from tests.fuzz.targets import TARGETS


@pytest.mark.parametrize("name", TARGETS)
def test_each_fuzz_target_runs_its_seed_inputs_without_error(name):
    seeds = TARGETS[name].seeds()
    assert seeds
    for seed in seeds[:20]:
        TARGETS[name].run(seed)


@pytest.mark.timeout(20)
def test_a_record_count_larger_than_the_data_is_refused_at_once():
    empty = b"".join(Changes([], [], []).encode(1))
    with pytest.raises(ValueError, match="4294967295 ids"):
        Changes.decode(empty[:-5] + b"\xff" * 4 + empty[-1:], 1)
