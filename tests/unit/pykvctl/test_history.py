"""The end of a deleted key's history at servers that report progress before they send events."""

from collections.abc import Iterator
from types import SimpleNamespace

import pytest

from pykvctl.connection.watcher import WatchUpdate
from pykvctl.tasks import history
from pykvd.pb import kv_pb2 as kvpb
from pykvd.pb import rpc_pb2 as rpc

HEADER = rpc.ResponseHeader(revision=3)
PROGRESS = WatchUpdate(rpc.WatchResponse(header=HEADER))
DELETION = kvpb.Event(type=kvpb.Event.DELETE, kv=kvpb.KeyValue(key=b"k", mod_revision=3))
EVENTS = WatchUpdate(rpc.WatchResponse(header=HEADER, events=[DELETION]))


@pytest.mark.parametrize("stall", [0.0, 5.0])
def test_a_stalled_process_does_not_end_it(monkeypatch: pytest.MonkeyPatch, stall: float) -> None:
    """The reports that have piled up during a stall come at once, ahead of the events."""
    now = 0.0

    def updates() -> Iterator[WatchUpdate]:
        nonlocal now
        now += stall
        yield from [PROGRESS] * 100
        yield EVENTS
        for _ in range(10):
            now += history.PROGRESS_S
            yield PROGRESS
        pytest.fail("steady reports without events did not end it")

    monkeypatch.setattr(history, "time", SimpleNamespace(monotonic=lambda: now))
    assert history._collect(updates(), None, 3) == ([DELETION], 0)
