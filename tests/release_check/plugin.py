"""The pytest plugin of `make release-check`: selects the cases, and records each one that passes.

A recorded case does not run again until its fingerprint changes. The record also shows where the
time went.
"""

from collections import Counter
from pathlib import Path

import pytest

from tests.release_check.fingerprints import of_folder
from tests.release_check.selection import Case, choose


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record", type=Path, help="the file for the cases that have passed")
    parser.addoption("--force-timeout", type=int, help="seconds that replace each case's own limit")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(ReleaseCheck(config))


def read_record(file: Path, root: Path) -> dict[str, float]:
    """The seconds that each case took, by its ID, if it has passed on today's files."""
    lines = file.read_text().splitlines() if file.exists() else []
    return {
        case: float(seconds)
        for seconds, fingerprint, case in (line.split(" ", 2) for line in lines)
        if fingerprint == _fingerprint(root, case)
    }


def _fingerprint(root: Path, case: str) -> str:
    return of_folder(root, Path(case.partition("::")[0]).parent)


class ReleaseCheck:
    def __init__(self, config: pytest.Config) -> None:
        self._file = config.option.record
        self._timeout = config.option.force_timeout
        self._root = config.rootpath
        self._passed = read_record(self._file, self._root)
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
        if self._timeout:
            for item in items:
                item.add_marker(pytest.mark.timeout(self._timeout), append=False)

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        _fingerprint(self._root, nodeid)  # now, since the folder may be edited while the case runs

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.nodeid] += report.duration
        if report.failed:
            self._failed.add(report.nodeid)
        if report.when == "teardown" and report.nodeid not in self._failed and not self._is_worker:
            with self._file.open("a") as file:
                seconds = f"{self._seconds[report.nodeid]:.2f}"
                print(seconds, _fingerprint(self._root, report.nodeid), report.nodeid, file=file)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED and self._passed:
            session.exitstatus = pytest.ExitCode.OK


def _chosen(name: str, cases: list[pytest.Item]) -> list[pytest.Item]:
    """A test's costly cases, and a cover of its long ones."""
    long = [case for case in cases if case.get_closest_marker("long")]
    short = [case for case in cases if not case.get_closest_marker("long")]
    positions = choose([*map(_parameters, long)], [*map(_parameters, short)], name)
    costly = [case for case in short if case.get_closest_marker("costly")]
    return [*costly, *(long[position] for position in positions)]


def _parameters(case: pytest.Item) -> Case:
    return case.callspec.params if hasattr(case, "callspec") else {}
