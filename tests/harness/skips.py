"""A pytest plugin: in CI a skip fails, unless its reason is expected.

`PYKVD_TEST_SKIPS` names a file with one expected reason on each line.
"""

import os
from collections.abc import Generator
from pathlib import Path

import pytest

VARIABLE = "PYKVD_TEST_SKIPS"
_FILE = os.environ.get(VARIABLE)
_EXPECTED = Path(_FILE).read_text().splitlines() if _FILE else None

Report = pytest.TestReport | pytest.CollectReport


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, Report, Report]:
    return _judge((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, Report, Report]:
    return _judge((yield))


def _judge(report: Report) -> Report:
    if _EXPECTED is not None and report.skipped and not hasattr(report, "wasxfail"):
        _file, _line, message = report.longrepr
        if message.removeprefix("Skipped: ") not in _EXPECTED:
            report.outcome = "failed"
            report.longrepr = f"{message}\nThat reason is not in {_FILE}."
    return report
