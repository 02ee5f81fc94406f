"""The snapshots of the counters."""

import asyncio
import errno

from pykvd.api.metrics import metrics
from tests.harness import eventually


async def test_a_metrics_snapshot_that_runs_out_of_file_descriptors_is_skipped(monkeypatch):
    def families():
        calls.append(None)
        if len(calls) == 1:
            raise OSError(errno.EMFILE, "Too many open files")
        return []

    async def is_repeated():
        return len(calls) > 1

    calls, unhandled = [], []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: unhandled.append(context))
    monkeypatch.setattr(metrics, "STEP_S", 0.001)
    kept = metrics.MetricsHistory(families)
    kept.start()
    await eventually(is_repeated, "the next snapshot")
    kept.stop()
    assert unhandled == []
