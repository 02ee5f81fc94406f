"""A pytest plugin: `--cpu-budget` lists the slowest files, and fails a run that takes more CPU.

CPU time counts a worker and the processes below it, so not the daemons of `pykvd.open`. Processors
differ, so it is scaled by the time of a fixed piece of work, which runs after each file.
"""

import time
from collections import Counter
from collections.abc import Generator
from contextlib import suppress
from statistics import median

import psutil
import pytest

SLOWEST_FILES = 20
#: The seconds that the work in `speed` takes on the machine on which the budgets were set.
REFERENCE_S = 0.005


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cpu-budget", type=float, help="the seconds of CPU that the tests may take")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.cpu_budget:
        config.pluginmanager.register(CpuBudget(config))


def _cpu_seconds() -> float:
    """The CPU time of this process and its descendants, also those that have ended."""
    own = psutil.Process()
    total = 0.0
    for process in (own, *own.children(recursive=True)):
        with suppress(psutil.Error):
            total += sum(process.cpu_times()[:4])
    return total


def speed() -> float:
    """How many times as fast as the reference machine this one is just now."""
    began = time.thread_time()
    sorted({str(number): number for number in range(20_000)})
    return REFERENCE_S / (time.thread_time() - began)


class CpuBudget:
    def __init__(self, config: pytest.Config) -> None:
        self._budget = config.option.cpu_budget
        self._is_worker = hasattr(config, "workerinput")
        self._counted = 0.0
        self._cpu = Counter[str]()
        self._elapsed = Counter[str]()
        self._speeds: list[float] = []

    def pytest_collection_finish(self) -> None:
        self._counted = _cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None]:
        try:
            yield
        finally:
            if nextitem is None or nextitem.path != item.path:
                before, self._counted = self._counted, _cpu_seconds()
                # The properties travel from a worker to the main process with the report.
                item.user_properties.append(("cpu", max(self._counted - before, 0)))
                item.user_properties.append(("speed", speed()))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        file = report.nodeid.partition("::")[0]
        self._elapsed[file] += report.duration
        if "cpu" in (measured := dict(report.user_properties)):
            self._cpu[file] += measured["cpu"]
            self._speeds.append(measured["speed"])

    def _used(self) -> float:
        return self._cpu.total() * median(self._speeds or [1])

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if not self._is_worker and self._used() > self._budget and not session.exitstatus:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter) -> None:
        say = terminalreporter.write_line
        say("    CPU  elapsed  of the slowest files")
        for file, _ in (self._cpu | self._elapsed).most_common(SLOWEST_FILES):
            say(f"{self._cpu[file]:5.0f} s  {self._elapsed[file]:5.0f} s  {file}")
        say(
            f"CPU: {self._cpu.total():.0f} s here, which is {self._used():.0f} s "
            f"of a budget of {self._budget:g} s on the reference machine"
        )
        if self._used() > self._budget:
            say(
                "FAILED: over budget. Make tests cheaper, or add them to tests/costly.txt", red=True
            )
