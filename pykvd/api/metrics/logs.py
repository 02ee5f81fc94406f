"""Metrics of the log's outputs."""

from collections.abc import Iterator

from pykvd.common.exposition import Family, counter, gauge
from pykvd.common.logs import background


def families(dropped_by_workers: int = 0) -> Iterator[Family]:
    """Yield the number of dropped log lines, and the age of the oldest unwritten line."""
    dropped = background.dropped_lines() + dropped_by_workers
    yield counter(
        "pykvd_log_dropped_lines_total", "Log lines that an output did not take.", dropped
    )
    yield gauge("pykvd_log_delay_seconds", "Age of the oldest unwritten line.", background.delay())
