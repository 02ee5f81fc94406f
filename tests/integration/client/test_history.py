"""What `history` lists, and what a search of the past costs."""

import tracemalloc

import pytest

from pykvd.client.history import history
from pykvd.client.history.replaying import Replay
from tests.harness import PYKVD


def test_the_history_of_a_prefix_counts_created_changed_and_deleted_keys_per_revision(app, kind):
    app.put_many({"p/a": "1", "p/b": "2"})
    app.put("other", "")
    app.put("p/a", "3")
    last = app.delete("p/", prefix=True).revision
    found = app.history("p/", prefix=True)
    assert [change[2:] for change in found] == [
        (2, 0, 0, b"p/"),
        (0, 1, 0, b"p/a"),
        (0, 0, 2, b"p/"),
    ]
    assert (found[-1].revision, bool(found[-1].time)) == (last, kind is PYKVD)
    assert app.history("p/", prefix=True, limit=2).changes == found.changes[1:]
    with pytest.raises(TypeError, match="prefix"):
        app.history("p/", prefix="yes")


def test_the_newest_changes_of_a_prefix_are_found_without_replaying_its_history(app, monkeypatch):
    monkeypatch.setattr(history, "SHORTEST_SPAN", 1)
    quiet = app.put("quiet/k", "").revision
    busy = [app.put("busy/k", "").revision for _ in range(40)]
    for _ in range(3):
        app.put("other", "")
    starts = []
    run = Replay.run

    def noting_run(replay, first, take):
        starts.append(first)
        return run(replay, first, take)

    monkeypatch.setattr(Replay, "run", noting_run)
    assert [each.revision for each in app.history("busy/", prefix=True, limit=1)] == busy[-1:]
    assert [each.revision for each in app.history("busy/", prefix=True, limit=5)] == busy[-5:]
    # A replay from revision 1 also serves to ask for the compacted revision.
    assert min({*starts} - {1}, default=1) > busy[20]
    assert [each.revision for each in app.history("quiet/", prefix=True, limit=2)] == [quiet]


def test_history_with_a_limit_returns_the_most_recent_changes(app):
    for _ in range(2):
        app.put("k", "1")
        app.delete("k")
        app.put("k", "2")
    whole = app.history("k").changes
    assert len(whole) == 6
    for limit in (1, 2, 3, 4, 7):
        assert app.history("k", limit=limit).changes == whole[-limit:]


def test_history_and_undo_do_not_load_all_old_values_into_memory(app):
    for _ in range(100):
        app.put("k", bytes(200_000))
    tracemalloc.start()
    try:
        app.history("k", limit=1)
        app.history("k", prefix=True)
        app.delete("k")
        app.undo("k")
        assert tracemalloc.get_traced_memory()[1] < 12e6
    finally:
        tracemalloc.stop()
