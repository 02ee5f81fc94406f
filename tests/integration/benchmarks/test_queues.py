"""The benchmark of queues."""

import re

import pytest
from click.testing import CliRunner

from benchmarks.__main__ import main


@pytest.mark.long
def test_the_queues_benchmark_has_rows_for_a_small_and_a_large_input_of_each_load():
    words = "queues --servers=pykvd --rounds=1 --jobs=1 --queues=1 --workers=1 --seconds=0.2"
    words += " --beside=1"
    result = CliRunner().invoke(
        main, words, env={"PYTHONDONTWRITEBYTECODE": None}, catch_exceptions=False
    )
    rows = "work, backlog of 1", "work, backlog of 100", "10 idle queues", "beside 10 idle workers"
    rows += "items of 0.15.0, backlog of 100", "work beside 1000 failed jobs"
    assert all(f"{row} |" in result.stdout for row in rows), result.output


@pytest.mark.long
def test_the_workers_benchmark_has_a_rate_for_both_clients_and_for_dramatiq():
    result = CliRunner().invoke(
        main,
        "workers --rounds=1 --jobs=3000 --only=no-op.*",
        env={"PYTHONDONTWRITEBYTECODE": None},
        catch_exceptions=False,
    )
    assert "| threads | asyncio | Dramatiq |" in result.stdout, result.output
    assert re.search(r"no-op jobs( \| [1-9][\d,]*){3} \|", result.stdout), result.output


@pytest.mark.long
def test_the_jobs_benchmark_has_a_small_and_a_large_row_for_each_caller():
    result = CliRunner().invoke(
        main,
        "jobs --rounds=1 --size=1 --only=workers",
        env={"PYTHONDONTWRITEBYTECODE": None},
        catch_exceptions=False,
    )
    assert "| threads | asyncio | pykvctl | console |" in result.stdout, result.output
    for size in (1, 100):
        assert re.search(rf"show {size} busy workers( \| [\d,.]+){{4}} \|", result.stdout)
