"""A pytest plugin: the log lines that a busy machine can add anywhere are kept from tests.

`caplog` lacks them unless a test is marked `slowness`, and so does `Server.log` unless asked.
"""

import logging
from collections.abc import Iterator

import pytest

from tests.harness.server import is_about_slowness


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "slowness: its `caplog` also has the lines about slowness")


@pytest.fixture
def caplog(
    caplog: pytest.LogCaptureFixture, request: pytest.FixtureRequest
) -> Iterator[pytest.LogCaptureFixture]:
    def is_wanted(record: logging.LogRecord) -> bool:
        return not is_about_slowness(str(record.msg))

    if not request.node.get_closest_marker("slowness"):
        caplog.handler.addFilter(is_wanted)
    yield caplog
    caplog.handler.removeFilter(is_wanted)
