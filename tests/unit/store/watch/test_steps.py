"""What may happen between two steps of sending events, or between two slices of history."""

import pytest

from pykvd.store.watch.watcher import Selector
from tests.unit.store.watch.served import ALL_WITH_PREVIOUS, revisions
from tests.unit.store.watch.sessions import RecordingSession

KEYS = [b"k%02d" % number for number in range(40)]


def have_previous(session):
    return [event.HasField("prev_kv") for each in session.responses for event in each.events]


@pytest.fixture
def sending(server, session):
    """The hub has begun to send revision 3, which overwrites KEYS."""
    server.put(*KEYS)
    server.watch(session, selector=ALL_WITH_PREVIOUS)
    server.put(*KEYS)
    server.disk.store.step = 2
    server.hub.flush()
    assert server.hub.busy
    return server


def test_a_later_revision_does_not_overtake_one_that_is_being_sent(sending, session):
    sending.put(b"later")
    sending.hub.flush()
    sending.settle()
    assert revisions(session) == [3] * len(KEYS) + [4]


def test_events_being_sent_keep_their_prev_kv_despite_a_concurrent_compaction(sending, session):
    sending.compact(3)
    sending.settle()
    assert have_previous(session) == [True] * len(KEYS)


def test_stopping_the_watch_hub_drops_a_delivery_in_progress(sending, session):
    sending.hub.stop()
    sending.settle()
    assert session.responses == []


@pytest.fixture
def reading(server, session):
    """The hub has begun to read revision 3 for two watchers; returns the one without events."""
    server.put(*KEYS, size=20_000)
    server.put(*KEYS)
    server.disk.store.step = 40
    server.watch(session, 3, ALL_WITH_PREVIOUS)
    watcher = server.watch(session, 3, Selector(b"other", b""))
    server.turn()
    assert not watcher.synced
    return watcher


@pytest.mark.usefixtures("reading")
def test_a_compaction_at_the_revision_a_catching_up_watcher_is_reading_loses_no_event(
    server, session
):
    server.compact(3)
    server.disk.commit()
    server.settle()
    assert revisions(session) == [3] * len(KEYS)


def test_a_watcher_removed_while_its_history_is_being_read_is_not_added_back(server, reading):
    server.hub.remove(reading)
    server.settle()
    assert server.hub.watchers == 1


@pytest.fixture
def with_history(server, monkeypatch):
    """Revisions 2 to 9 put one key; a turn reads two of them."""
    monkeypatch.setattr("pykvd.store.watch.hub.CATCH_UP_RECORDS", 2)
    for _ in range(8):
        server.put(b"k")
    return server


def test_watchers_of_old_and_of_recent_history_do_not_starve_each_other(with_history, session):
    server = with_history
    server.watch(session, 2)
    for _ in range(4):
        recent = []
        for _ in range(2):
            recent.append(server.watch(RecordingSession(), 9))
            server.turn()
        assert recent[0].synced
    assert revisions(session) == list(range(2, 10))


@pytest.mark.parametrize(("compacted", "held_until"), [(0, 9), (6, 6)])
def test_a_catching_up_watcher_pins_its_history_until_the_compacted_events_are_sent(
    with_history, session, compacted, held_until
):
    server = with_history
    watcher = server.watch(session, 3, ALL_WITH_PREVIOUS)
    pin = watcher.pin = server.disk.store.slow_readers.pin(2)
    if compacted:
        server.compact(compacted)
        pin.want()
    while not pin.released.is_set():
        assert server.scheduled
        server.turn()
    assert revisions(session) == list(range(3, held_until + 1))
    server.settle()
    assert have_previous(session) == [True] * 7


def test_catch_up_responses_with_large_values_are_limited_by_size(server, session, monkeypatch):
    monkeypatch.setattr("pykvd.store.watch.hub.CATCH_UP_BYTES", 50_000)
    for _ in range(10):
        server.put(b"k", size=20_000)
    server.disk.store.step = 10
    server.watch(session, 2)
    server.settle()
    assert revisions(session) == list(range(2, 12))
    assert max(session.sizes) < 100_000


def test_installing_a_snapshot_without_new_revisions_sends_no_watch_event_twice(server, session):
    watcher = server.watch(session)
    server.put(b"k")
    server.hub.flush()
    server.hub.resync(2)
    server.turn()
    assert (revisions(session), watcher.synced) == ([2], True)
