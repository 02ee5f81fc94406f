"""The pytest plugin of `make release-check`: selects the cases, and records each one that passes.

A recorded case does not run again. The record also shows where the time went.
"""

from collections import Counter
from pathlib import Path

import pytest
from hypothesis import is_hypothesis_test

from pykvd.common.version import VERSION
from tests.release_check.selection import Case, choose


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record", type=Path, help="the file for the cases that have passed")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(ReleaseCheck(config))


def read_record(file: Path) -> dict[str, float]:
    """The seconds that each passed case took, by its ID."""
    lines = file.read_text().splitlines() if file.exists() else []
    return {case: float(seconds) for seconds, _, case in (line.partition(" ") for line in lines)}


class ReleaseCheck:
    def __init__(self, config: pytest.Config) -> None:
        self._file = config.option.record
        self._passed = read_record(self._file)
        self._failed: set[str] = set()
        self._seconds = Counter[str]()
        self._is_worker = hasattr(config, "workerinput")

    def pytest_report_header(self) -> str:
        return f"left out, as they passed: {len(self._passed)}"

    # First, so that `-k` cannot change which cases are chosen.
    @pytest.hookimpl(tryfirst=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        tests: dict[str, list[pytest.Item]] = {}
        for item in items:
            tests.setdefault(item.nodeid.partition("[")[0], []).append(item)
        chosen = {item for name, cases in tests.items() for item in _chosen(name, cases)}
        items[:] = [item for item in items if item in chosen and item.nodeid not in self._passed]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid] += report.duration
        if report.failed:
            self._failed.add(report.nodeid)
        if report.when == "teardown" and report.nodeid not in self._failed and not self._is_worker:
            with self._file.open("a") as file:
                print(f"{self._seconds[report.nodeid]:.2f} {report.nodeid}", file=file)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._passed:
            session.exitstatus = pytest.ExitCode.OK


def _chosen(name: str, cases: list[pytest.Item]) -> list[pytest.Item]:
    """A cover of a test's long cases; with Hypothesis also CI's cases, which get new examples."""
    long = [case for case in cases if case.get_closest_marker("long")]
    in_ci = [case for case in cases if not case.get_closest_marker("long")]
    positions = choose([*map(_parameters, long)], [*map(_parameters, in_ci)], f"{VERSION} {name}")
    models = [case for case in in_ci if is_hypothesis_test(getattr(case, "obj", None))]
    return [*models, *(long[position] for position in positions)]


def _parameters(case: pytest.Item) -> Case:
    return case.callspec.params if hasattr(case, "callspec") else {}
