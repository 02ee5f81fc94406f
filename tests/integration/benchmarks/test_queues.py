"""The benchmark of queues."""

import pytest
from click.testing import CliRunner

from benchmarks.__main__ import main


@pytest.mark.long
def test_the_queues_benchmark_has_rows_for_a_small_and_a_large_input_of_each_load():
    words = "queues --servers=pykvd --rounds=1 --jobs=1 --queues=1 --workers=1 --seconds=0.2"
    result = CliRunner().invoke(
        main, words, env={"PYTHONDONTWRITEBYTECODE": None}, catch_exceptions=False
    )
    rows = "work, backlog of 1", "work, backlog of 100", "10 idle queues", "beside 10 idle workers"
    assert all(f"{row} |" in result.stdout for row in rows), result.output
