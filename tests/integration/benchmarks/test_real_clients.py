"""The workloads that imitate real clients get the answers that they check, from pykvd."""

import pytest

from benchmarks import account
from benchmarks.generator import Duration, Generator
from benchmarks.measuring import measure_on, started_for
from benchmarks.report import CPU, RATE
from benchmarks.workloads import BY_NAME

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", ["go-stm-100", "kubernetes", "go-secure-stm-100"])
def test_each_real_client_workload_reports_a_nonzero_rate_and_cpu_cost(name: str) -> None:
    workload = BY_NAME[name]
    with Generator(2) as generator, started_for([workload], "pykvd") as servers:
        figures = measure_on(servers, generator, workload, Duration(2, 3))
    assert figures[RATE] > 0
    assert figures[CPU] > 0


def test_the_cpu_times_of_the_parts_of_a_put_sum_to_the_total() -> None:
    rows = account.command.callback("sampled", "put-100", seconds=3, workers=0, functions=False)
    times = {part: figures[CPU] for part, figures in rows}
    whole = times.pop("all")
    assert sum(times.values()) == pytest.approx(whole)
    assert times["thread of the log: write and sync"] > 0
