"""A pytest plugin for the last release's tests: accepted differences must fail, and are listed."""

from collections.abc import Generator

import pytest

from tests.released.differences import ACCEPTED


def pytest_itemcollected(item: pytest.Item) -> None:
    if reason := ACCEPTED.get(item.nodeid) or ACCEPTED.get(item.nodeid.partition("[")[0]):
        item.add_marker(pytest.mark.xfail(reason=reason, strict=True))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(
    collector: pytest.Collector,
) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    if reason := ACCEPTED.get(report.nodeid):
        if report.failed:
            report.outcome, report.wasxfail = "skipped", reason
            report.longrepr = str(collector.path), 1, reason
        else:
            report.outcome, report.longrepr = "failed", "It can be imported: take it off ACCEPTED."
    return report
