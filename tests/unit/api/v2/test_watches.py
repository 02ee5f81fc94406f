"""What watchers get, and how far back the history goes."""

import pytest

from pykvd.api.v2.changes import V2Event
from pykvd.api.v2.errors import V2Error
from pykvd.api.v2.watches import CAPACITY, V2Watcher, V2Watches


def changed(index: int, key: str = "/a", action: str = "set", refresh: bool = False) -> V2Event:
    return V2Event(action, {"key": key, "modifiedIndex": index}, None, refresh)


class Recorder:
    def __init__(self) -> None:
        self.seen: list[int] = []

    def deliver(self, event: V2Event) -> None:
        self.seen.append(event.index)

    def recheck(self) -> None:
        pass


def watcher(path: str, since: int, **kind: bool) -> tuple[V2Watcher, list[int]]:
    recorder = Recorder()
    options = {"recursive": False, "stream": False} | kind
    return V2Watcher(path, since=since, listener=recorder, **options), recorder.seen


def test_the_event_history_is_bounded_and_older_indexes_give_error_401() -> None:
    watches = V2Watches()
    for index in range(4, 4 + CAPACITY + 1):
        watches.notify(changed(index), ())
    assert [event.index for event in watches.past(watcher("/a", 5)[0], 1004)] == [5]
    with pytest.raises(V2Error, match=r"^401: .*cleared \[5/4\]\) \[1004\]$"):
        watches.past(watcher("/a", 4)[0], 1004)


def test_a_watch_from_an_old_index_gets_all_events_if_none_were_cleared() -> None:
    watches = V2Watches()
    watches.notify(changed(4), ())
    assert [event.index for event in watches.past(watcher("/a", 1)[0], 4)] == [4]


def test_a_ttl_refresh_notifies_no_watcher() -> None:
    watches = V2Watches()
    waiting, seen = watcher("/a", 5, stream=True)
    watches.add(waiting)
    watches.notify(changed(5, refresh=True), ())
    watches.notify(changed(6), ())
    assert seen == [6]
    assert [event.index for event in watches.past(waiting, 6)] == [6]


@pytest.mark.parametrize(
    ("path", "key", "told"),
    [
        ("/", "/a/b", True),
        ("/a", "/a/b", True),
        ("/a", "/ab", False),
        ("/a", "/a/_b", False),
        ("/a", "/a/_b/c", False),
        ("/a/_b", "/a/_b/c", True),
        ("/a/_b", "/a/_b", True),
    ],
)
def test_a_recursive_watch_gets_events_for_keys_below_its_directory_except_hidden_keys(
    path: str, key: str, told: bool
) -> None:
    watches = V2Watches()
    waiting, seen = watcher(path, 1, recursive=True)
    watches.add(waiting)
    watches.notify(changed(4, key), ())
    assert seen == [4] * told
    assert watches.count == (not told)
