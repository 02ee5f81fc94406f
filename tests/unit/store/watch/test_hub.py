"""The hub, case by case (etcd API: Watch); the machine beside this file mixes them at random."""

import pytest

from pykvd.common.steps import Budget, finish
from pykvd.pb.kv_pb2 import Event
from pykvd.pb.rpc_pb2 import WatchResponse
from pykvd.store.watch.hub import CATCH_UP_RECORDS, CATCH_UP_WATCHERS, SELECTING_GROUPS
from pykvd.store.watch.responses import responses
from pykvd.store.watch.watcher import Selector
from tests.unit.store.watch.served import ALL_WITH_PREVIOUS, FRAGMENT_BYTES, Server, revisions
from tests.unit.store.watch.sessions import RecordingSession


def test_revisions_flushed_together_are_sent_as_separate_watch_responses(
    server: Server, session: RecordingSession
) -> None:
    watcher = server.watch(session)
    for _ in range(3):
        server.put(b"k")
    server.hub.flush()
    found = [(each.watch_id, each.header.revision, len(each.events)) for each in session.responses]
    assert found == [(watcher.id, revision, 1) for revision in (2, 3, 4)]
    assert revisions(session) == [2, 3, 4]
    server.hub.flush()
    assert len(session.responses) == 3


def test_nothing_before_the_start_revision_is_delivered(
    server: Server, session: RecordingSession
) -> None:
    """Not even of the tick in which the start is reached, where others watch the same keys."""
    server.watch(RecordingSession())
    later, much_later = server.watch(session, start=4), server.watch(session, start=9)
    for _ in range(4):
        server.put(b"k")
    assert later.synced
    assert not much_later.synced
    server.hub.flush()
    assert revisions(session) == [4, 5]


def test_a_future_revision_watch_gets_nothing_if_only_other_keys_change_by_then(
    server: Server, session: RecordingSession
) -> None:
    one_key: Selector = (b"k", b"", False, False, False)
    server.watch(RecordingSession(), selector=one_key)
    server.watch(session, start=4, selector=one_key)
    for key in (b"k", b"x", b"x"):
        server.put(key)
    server.hub.flush()
    assert session.responses == []


def test_a_congested_watch_stream_gets_all_missed_events_once_it_drains(
    server: Server, session: RecordingSession
) -> None:
    watcher = server.watch(session)
    server.put(b"k")
    server.hub.flush()
    session.congested = True
    for _ in range(5):
        server.put(b"k")
        server.hub.flush()
        server.turn()
    assert not watcher.synced
    session.congested = False
    server.hub.wake()
    server.turn()
    assert watcher.synced
    assert revisions(session) == [2, 3, 4, 5, 6, 7]
    assert session.responses[-1].header.revision == 7


def test_a_congested_watch_stream_does_not_delay_other_streams(
    server: Server, session: RecordingSession
) -> None:
    slow = RecordingSession()
    server.watch(slow)
    server.watch(session)
    slow.congested = True
    for _ in range(3):
        server.put(b"k")
        server.hub.flush()
    assert revisions(session) == [2, 3, 4]
    assert len(server.scheduled) == 1


def test_catch_up_events_are_sent_in_batches_that_never_split_a_revision(
    server: Server, session: RecordingSession
) -> None:
    for number in range(CATCH_UP_RECORDS // 2):
        server.put(b"a%d" % number, b"b", b"c")
    server.put(*(b"x%d" % number for number in range(CATCH_UP_RECORDS * 2)))
    server.put(b"last")
    server.disk.commit()
    last = server.disk.store.revision
    server.watch(session, start=2)
    server.settle()
    assert len(session.responses) > 2
    found = revisions(session)
    assert found == sorted(found)
    assert len(found) == CATCH_UP_RECORDS // 2 * 3 + CATCH_UP_RECORDS * 2 + 1
    ends = [response.events[-1].kv.mod_revision for response in session.responses]
    starts = [response.events[0].kv.mod_revision for response in session.responses]
    assert all(end < start for end, start in zip(ends, starts[1:], strict=False))
    assert [response.header.revision for response in session.responses] == ends
    assert ends[-1] == last


def test_a_catch_up_response_header_has_the_current_store_revision(
    server: Server, session: RecordingSession
) -> None:
    server.put(b"k")
    server.put(b"other")
    server.watch(session, 2, Selector(b"k", b""))
    server.settle()
    assert (revisions(session), session.responses[0].header.revision) == ([2], 3)


def test_watchers_beyond_the_catch_up_limit_are_served_in_the_next_round(
    server: Server, session: RecordingSession
) -> None:
    server.put(b"k")
    for _ in range(CATCH_UP_WATCHERS + 10):
        server.watch(session, start=1)
    server.turn()
    assert len(session.responses) == CATCH_UP_WATCHERS
    server.turn()
    assert len(session.responses) == CATCH_UP_WATCHERS + 10


def test_writes_while_history_is_read_arrive_once(
    server: Server, session: RecordingSession
) -> None:
    for _ in range(CATCH_UP_RECORDS + 10):
        server.put(b"k")
    server.watch(session, start=1)
    server.turn()
    server.put(b"k")
    server.hub.flush()
    server.turn()
    server.put(b"k")
    server.hub.flush()
    assert revisions(session) == list(range(2, CATCH_UP_RECORDS + 10 + 2 + 2))


def test_a_compaction_cancels_only_the_watcher_whose_start_revision_it_removed(
    server: Server, session: RecordingSession
) -> None:
    for _ in range(5):
        server.put(b"k")
    live, old, just = server.watch(session), server.watch(session, 2), server.watch(session, 4)
    server.compact(4)
    server.turn()
    assert session.ended == {old.id: 4}
    assert [response.watch_id for response in session.responses] == [just.id]
    server.put(b"k")
    server.hub.flush()
    assert [event.kv.mod_revision for event in session.responses[0].events] == [4, 5, 6]
    assert {response.watch_id for response in session.responses[1:]} == {live.id, just.id}
    server.hub.remove(old)


def test_a_watcher_that_lags_behind_a_compaction_is_ended(
    server: Server, session: RecordingSession
) -> None:
    watcher = server.watch(session)
    session.congested = True
    for _ in range(3):
        server.put(b"k")
        server.hub.flush()
    server.compact(4)
    session.congested = False
    server.hub.wake()
    server.turn()
    assert session.ended == {watcher.id: 4}
    assert session.responses == []


def test_a_lagging_watcher_is_ended_as_compacted_once_its_history_is_no_longer_pinned(
    server: Server, session: RecordingSession
) -> None:
    for _ in range(5):
        server.put(b"k")
    store, watcher = server.disk.store, server.watch(session, 2)
    watcher.pin = store.slow_readers.pin(1)
    session.congested = True
    store.compact(5)
    server.turn()
    assert session.ended == {}
    server.hub.release(watcher)
    list(store.sweep(100))
    session.congested = False
    server.hub.wake()
    server.turn()
    assert (session.ended, session.responses) == ({watcher.id: 5}, [])


def test_a_removed_watcher_gets_nothing(server: Server, session: RecordingSession) -> None:
    """Whether it was synced, waited for its start, or lagged."""
    server.put(b"k")
    for start in (0, 3, 5, 1):
        server.hub.remove(server.watch(session, start=start))
    for _ in range(5):
        server.put(b"k")
    server.hub.flush()
    server.turn()
    assert session.responses == []


def test_prev_kv_of_an_event_is_the_value_at_the_preceding_revision(
    server: Server, session: RecordingSession
) -> None:
    """Not that of an earlier change of the same transaction; none for what was compacted."""
    server.watch(session, selector=ALL_WITH_PREVIOUS)
    server.put(b"k", size=3)
    server.put(b"k", size=4)
    server.disk.store.begin()
    server.disk.store.put(b"k", b"in between", 0)
    server.disk.store.delete(b"k")
    server.hub.notify(4, server.disk.store.end())
    server.put(b"k", size=6)
    server.hub.flush()
    events = [event for response in session.responses for event in response.events]
    previous = [len(each.prev_kv.value) if each.HasField("prev_kv") else None for each in events]
    assert previous == [None, 3, 4, 4, None]
    assert [event.type for event in events] == [Event.PUT] * 3 + [Event.DELETE, Event.PUT]
    late = RecordingSession()
    server.compact(3)
    server.watch(late, start=3, selector=ALL_WITH_PREVIOUS)
    server.turn()
    events = [event for response in late.responses for event in response.events]
    previous = [len(each.prev_kv.value) if each.HasField("prev_kv") else None for each in events]
    assert previous == [None, 4, 4, None]


@pytest.mark.parametrize("live", [True, False])
def test_watch_fragments_stay_below_the_size_limit_unless_they_hold_a_single_event(
    server: Server, session: RecordingSession, live: bool
) -> None:
    sizes = (900, 900, 100, 100, 5000, 100, 900, 900, 900)
    if live:
        server.watch(session, fragment=True)
    store = server.disk.store
    store.begin()
    for number, size in enumerate(sizes):
        store.put(b"k%d" % number, bytes(size), 0)
    server.hub.notify(2, store.end())
    server.hub.flush()
    if not live:
        server.watch(session, start=1, fragment=True)
        server.turn()
    assert [len(event.kv.value) for each in session.responses for event in each.events] == [*sizes]
    *pieces, last = session.responses
    assert len(pieces) >= 4
    assert all(piece.fragment for piece in pieces)
    assert not last.fragment
    assert {each.header.revision for each in session.responses} == {2}
    assert {each.watch_id for each in session.responses} == {1}
    for response, size in zip(session.responses, session.sizes, strict=True):
        assert size < FRAGMENT_BYTES or len(response.events) == 1
    # Greedy: no piece would have taken the next one's first event.
    for piece, following in zip(session.responses, session.responses[1:], strict=False):
        more = piece.ByteSize() + following.events[0].ByteSize()
        assert more >= FRAGMENT_BYTES - 50


def test_a_watch_response_of_exactly_the_size_limit_is_split_into_fragments() -> None:
    """As by `sendFragments` in etcd."""
    event = WatchResponse(events=[Event(kv={"value": bytes(20)})]).SerializeToString()
    for limit in range(2 * len(event), 4 * len(event)):
        session = RecordingSession()
        for framed in finish(responses(b"", 1, [event] * 3, limit, Budget(1000))):
            session.send_shared(framed)
        assert max(session.sizes) < limit


def test_without_the_fragment_option_a_large_response_is_not_split(
    server: Server, session: RecordingSession
) -> None:
    server.watch(session)
    server.put(*(b"k%d" % number for number in range(10)), size=1000)
    server.hub.flush()
    (response,) = session.responses
    assert len(response.events) == 10
    assert not response.fragment


def test_a_single_event_is_never_marked_as_a_fragment(
    server: Server, session: RecordingSession
) -> None:
    server.watch(session, fragment=True)
    server.put(b"k", size=FRAGMENT_BYTES * 2)
    server.hub.flush()
    (response,) = session.responses
    assert not response.fragment


@pytest.mark.parametrize(
    ("key", "end", "count"),
    [
        (b"a", b"", 0),
        (b"a", b"k000", 0),
        (b"n", b"\0", 0),
        (b"k000", b"", 1),
        (b"a", b"k001", 1),
        (b"k199", b"l", 1),
        (b"k050", b"k060", 10),
        (b"m", b"\0", 1),
        (b"\0", b"\0", 201),
    ],
)
def test_a_large_write_causes_delivery_work_only_for_watchers_of_its_keys(
    server: Server, session: RecordingSession, key: bytes, end: bytes, count: int
) -> None:
    store, keys = server.disk.store, [b"k%03d" % number for number in range(200)]
    server.put(*keys)
    server.watch(session, selector=(b"untouched", b"", False, False, False))
    server.watch(session, selector=(key, end, False, False, False))
    store.step = 4
    revision = store.begin()
    for part in (keys[198:], keys[100:198], keys[:100]):
        store.delete(*part)
    store.put(b"m", b"", 0)
    server.hub.notify(revision, store.end())
    server.hub.flush()
    assert server.hub.busy == bool(count)
    while server.hub.busy:
        server.turn()
    assert revisions(session) == [revision] * count


def test_a_catching_up_watcher_gets_no_events_after_the_watch_hub_has_stopped(
    server: Server, session: RecordingSession
) -> None:
    """The store is closed then (seed 7900331)."""
    server.put(b"k")
    server.hub.flush()
    server.watch(session, start=2)
    server.hub.stop()
    server.turn()
    server.hub.wake()
    server.turn()
    assert revisions(session) == []


@pytest.mark.parametrize("groups", [SELECTING_GROUPS, SELECTING_GROUPS + 1])
def test_catch_up_watchers_get_the_same_events_as_live_watchers_for_any_filters(
    server: Server, groups: int
) -> None:
    selectors = [(b"%d" % n, b"a", n == 2, n == 3, n % 2 == 0) for n in range(groups)]
    live, late = ([RecordingSession() for _ in selectors] for _ in range(2))
    for session, selector in zip(live, selectors, strict=True):
        server.watch(session, 0, selector)
    for number in range(10):
        server.put(*(b"%d" % each for each in range(10)), size=number)
        server.delete(b"%d" % number)
        server.hub.flush()
    for session, selector in zip(late, selectors, strict=True):
        server.watch(session, 1, selector)
    server.settle()
    events = [[each for sent in one.responses for each in sent.events] for one in live + late]
    assert all(events)
    assert events[:groups] == events[groups:]
