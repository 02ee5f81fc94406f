"""The workloads that imitate real clients get the answers that they check, from pykvd."""

import pytest

from benchmarks import account
from benchmarks.generator import Duration, Generator
from benchmarks.measuring import measure_on, started_for
from benchmarks.workloads import BY_NAME

pytestmark = pytest.mark.long


@pytest.mark.parametrize("name", ["go-stm-100", "kubernetes", "go-secure-stm-100"])
def test_a_workload_is_answered_and_costs_cpu_time(name: str) -> None:
    workload = BY_NAME[name]
    with Generator(2) as generator, started_for(workload, "pykvd") as servers:
        figures = measure_on(servers, generator, workload, Duration(2, 3))
    assert figures.value > 0
    assert figures.cpu_us > 0


def test_the_parts_of_a_put_add_up(capsys: pytest.CaptureFixture[str]) -> None:
    account.main(["--seconds", "3"])
    rows = [line.split("|")[1:-1] for line in capsys.readouterr().out.splitlines()[4:]]
    times = {part.strip(): float(time) for part, time, _ in rows}
    whole = times.pop("all")
    assert sum(times.values()) == pytest.approx(whole, abs=0.05 * len(rows))
    assert times["thread of the log: write and sync"] > 0
