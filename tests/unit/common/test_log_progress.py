"""When long work says how far it is."""

import logging

from pykvd.common import clocks
from pykvd.common.logs.progress import Progress


def test_the_first_line_comes_within_two_seconds_and_others_every_five(monkeypatch, caplog):
    caplog.set_level(logging.INFO)
    now = 0
    monkeypatch.setattr(clocks, "monotonic", lambda: now)
    progress = Progress("reading", "records")
    for now in range(14):
        progress(now, 20)
    assert caplog.messages == [f"reading: {done} of 20 records" for done in (2, 7, 12)]
