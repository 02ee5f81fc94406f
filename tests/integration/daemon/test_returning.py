"""What an open client keeps when its server is replaced or dies."""

import time
from contextlib import suppress

import pytest

import pykvd
from pykvd.client import Compacted
from tests.harness import wait_until
from tests.integration.daemon.processes import kill

RETENTION_S = 2


@pytest.mark.parametrize("end", ["hand-over", "kill"])
def test_a_quiet_watch_goes_on(path, end):
    config = {"auto_compaction_retention": f"{RETENTION_S}s"}
    with pykvd.open(path, pykvd.Config(**config)) as db, db.watch("quiet") as watch:
        first = db.put("other", "").revision

        def is_compacted():
            db.put("other", "")
            with suppress(Compacted):
                return not db.get("other", revision=first + 1)
            return True

        wait_until(is_compacted, "a compaction", pause=0.1)
        for _ in range(3):
            db.put("other", "")
        if end == "kill":
            kill(path)
            due = time.monotonic() + RETENTION_S
            wait_until(lambda: time.monotonic() > due, "the last writes to be old enough")
        else:
            pykvd.open(path, pykvd.Config(**config, quota_backend_bytes=1 << 30)).close()
        assert db.put("quiet", "", timeout=60).revision == watch.get(timeout=60).revision
