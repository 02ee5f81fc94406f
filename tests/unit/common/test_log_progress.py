"""When long work says how far it is."""

import logging

from pykvd.common import clocks
from pykvd.common.logs.progress import Progress


def test_progress_is_logged_after_two_seconds_and_then_every_five_seconds(monkeypatch, caplog):
    caplog.set_level(logging.INFO)
    now = 0
    monkeypatch.setattr(clocks, "monotonic", lambda: now)
    progress = Progress("reading", "records")
    for now in range(14):
        progress(now, 20)
    assert caplog.messages == [f"reading: {done} of 20 records" for done in (2, 7, 12)]
