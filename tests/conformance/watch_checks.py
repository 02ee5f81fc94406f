"""A recorded watch, and the checks of what a watch promises."""

import os
from itertools import pairwise

from pykvd.pb import kv_pb2, rpc_pb2
from tests.conformance.history import Watched, Writer, without_previous
from tests.harness import WatchStream

SEED = int(os.environ.get("PYKVD_WATCH_SEED", "1"))
KEYS = [f"k/{number:02}".encode() for number in range(24)]


class Watching:
    """The watches of one stream, by id; `live` are those that had no history to catch up with."""

    def __init__(self, stream: WatchStream) -> None:
        self.stream = stream
        self.watches: dict[int, Watched] = {}
        self.live: set[int] = set()

    def add(self, watched: Watched) -> None:
        created = self.stream.create(watched.request())
        assert not created.canceled, created
        self.watches[created.watch_id] = watched
        if watched.start > created.header.revision:
            self.live.add(created.watch_id)

    def wait_for(self, writer: Writer) -> None:
        """Wait until every watch has the last event that it is owed, or has ended."""
        for watch_id, watched in self.watches.items():
            revision = writer.owed(watched)[-1].kv.mod_revision
            self.stream.wait(
                lambda watch_id=watch_id, revision=revision: (  # type: ignore[misc]
                    self.stream.canceled(watch_id) is not None
                    or self.last_revision(watch_id) == revision
                ),
                f"watch {watch_id} to reach revision {revision}",
            )

    def last_revision(self, watch_id: int) -> int:
        events = self.stream.events(watch_id)
        return events[-1].kv.mod_revision if events else 0


def check(watching: Watching, writer: Writer) -> set[int]:
    """Hold every watch of a stream against the history; the ids that compaction ended."""
    cut = set()
    for watch_id, watched in watching.watches.items():
        got = watching.stream.events(watch_id)
        canceled = watching.stream.canceled(watch_id)
        if canceled is not None:
            cut.add(watch_id)
            check_compacted(canceled, got, watched, writer)
        check_events(got, writer.owed(watched), writer, whole=canceled is None)
        check_batches(watching, watch_id)
    return cut


def check_events(
    got: list[kv_pb2.Event], owed: list[kv_pb2.Event], writer: Writer, whole: bool
) -> None:
    """Ordered, unique, without a gap; `prev_kv` may be missing only where it is compacted."""
    assert len(got) == len(owed) if whole else len(got) <= len(owed)
    for one, other in zip(got, owed, strict=False):
        lost = other.HasField("prev_kv") and not one.HasField("prev_kv")
        if lost and other.kv.mod_revision - 1 < writer.compacted:
            other = without_previous(other)
        assert one == other


def check_batches(watching: Watching, watch_id: int) -> None:
    """A revision is never split between responses, and a client can resume from every header."""
    batches = [
        response
        for response in watching.stream.responses
        if response.watch_id == watch_id and response.events
    ]
    for response in batches:
        assert not response.fragment
        assert response.header.revision >= response.events[-1].kv.mod_revision
    for one, following in pairwise(batches):
        assert one.header.revision < following.events[0].kv.mod_revision


def check_compacted(
    canceled: rpc_pb2.WatchResponse, got: list[kv_pb2.Event], watched: Watched, writer: Writer
) -> None:
    """A watch may end only by a compaction beyond what it had delivered."""
    reached = got[-1].kv.mod_revision if got else watched.start - 1
    assert reached < canceled.compact_revision <= writer.compacted
    assert canceled.header.revision == 0
    assert canceled.cancel_reason == ""


def finish(writer: Writer, streams: list[Watching]) -> None:
    """End the history with an event for every watch, and wait for it everywhere."""
    for key in KEYS:
        writer.commit([writer.put_op(key)])
    writer.delete_all()
    for watching in streams:
        watching.wait_for(writer)
