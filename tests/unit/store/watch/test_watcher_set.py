"""Finding the watchers of a key: the structure against a loop over all of them."""

from collections.abc import Iterable
from itertools import combinations
from random import Random

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pykvd.common.etcd.keyrange import prefix_end
from pykvd.store.mvcc.record import TOMBSTONE
from pykvd.store.watch.watcher import (
    PREFIX_LENGTHS_MAX,
    Selector,
    Watcher,
    WatcherSet,
    WatchSession,
)
from tests.harness.ranges import in_range

KEYS = (b"\x00", b"a", b"ab", b"abc", b"abcd", b"b", b"a\xff", b"a\xff\xff", b"\xff", b"\xff\xff")


class NoSession:
    """A session that nothing is sent to."""

    congested = False

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        raise AssertionError

    def compacted(self, watcher: Watcher, compact_revision: int) -> None:
        raise AssertionError


SESSION: WatchSession = NoSession()


@st.composite
def selectors(draw: st.DrawFn) -> Selector:
    key = draw(st.sampled_from(KEYS))
    end = draw(st.sampled_from((b"", prefix_end(key), b"\x00", b"ac", b"b", b"c")))
    if end not in (b"", b"\x00") and end <= key:
        end = b""
    return key, end, draw(st.booleans()), False, draw(st.booleans())


def make(selectors: Iterable[Selector]) -> list[Watcher]:
    return [Watcher(SESSION, number, each, start=0) for number, each in enumerate(selectors)]


def matched(watchers: WatcherSet, key: bytes) -> list[int]:
    return sorted(watcher.id for group in watchers.match(key) for watcher in group.watchers)


def expected(watchers: Iterable[Watcher], key: bytes) -> list[int]:
    return sorted(each.id for each in watchers if in_range(key, *each.selector[:2]))


@given(chosen=st.lists(selectors(), max_size=12), removed=st.sets(st.integers(0, 11)))
@example(
    chosen=[(b"a", b"b", False, False, False), (b"ab", b"ac", False, False, False)], removed=set()
)
def test_each_watcher_of_a_key_is_found_once(chosen: list[Selector], removed: set[int]) -> None:
    watchers = make(chosen)
    found = WatcherSet()
    for watcher in watchers:
        found.add(watcher)
    for key in (*KEYS, b"ac", b"zz"):
        assert matched(found, key) == expected(watchers, key)
    kept = [watcher for watcher in watchers if watcher.id not in removed]
    for watcher in watchers:
        if watcher.id in removed:
            found.remove(watcher)
    for key in (*KEYS, b"ac", b"zz"):
        assert matched(found, key) == expected(kept, key)
    assert sorted(watcher.id for watcher in found) == [watcher.id for watcher in kept]
    assert len(found) == len(kept)
    assert bool(found) == bool(kept)


def test_matching_stays_right_as_overlapping_range_watchers_are_removed_in_any_order() -> None:
    keys = [bytes([letter]) for letter in b"acegikmoqs"]
    watchers = make(Selector(*bounds) for bounds in combinations(keys, 2))
    found = WatcherSet()
    for watcher in watchers:
        found.add(watcher)
    Random(0).shuffle(watchers)
    while watchers:
        found.remove(watchers.pop())
        for key in keys:
            assert matched(found, key) == expected(watchers, key)


def prefixes_of_many_lengths(count: int) -> list[Selector]:
    """Nested prefixes, and others that branch off from them."""
    prefixes = [b"a" * length + end for length in range(1, count) for end in (b"", b"/")]
    return [Selector(each, prefix_end(each)) for each in prefixes]


def test_matching_stays_right_as_prefixes_of_many_lengths_come_and_go() -> None:
    plain = prefixes_of_many_lengths(2 * PREFIX_LENGTHS_MAX)
    watchers = make(plain + [each._replace(prev_kv=True) for each in plain])
    random = Random(0)
    found = WatcherSet()
    present: set[Watcher] = set()
    for watcher in random.choices(watchers, k=1000):
        (found.remove if watcher in present else found.add)(watcher)
        present ^= {watcher}
        key = watcher.selector.key + random.choice((b"", b"a", b"/"))
        assert matched(found, key) == expected(present, key)


def test_a_key_is_not_looked_up_once_for_each_length_of_a_prefix() -> None:
    class Key(bytes):
        slices = 0

        def __getitem__(self, part):
            self.slices += 1
            return super().__getitem__(part)

    found = WatcherSet()
    for watcher in make(prefixes_of_many_lengths(500)):
        found.add(watcher)
    key = Key(b"b" * 500)
    assert not found.match(key)
    assert key.slices < 50


def test_watchers_with_the_same_key_and_options_share_one_group() -> None:
    found = WatcherSet()
    for watcher in make([(b"a", b"", False, False, True)] * 3):
        found.add(watcher)
    (group,) = found.match(b"a")
    assert len(group.watchers) == 3


@pytest.mark.parametrize(
    ("no_put", "no_delete", "wanted"),
    [
        (False, False, [True, True]),
        (True, False, [False, True]),
        (False, True, [True, False]),
        (True, True, [False, False]),
    ],
)
def test_no_put_and_no_delete_filters_drop_their_event_types(
    no_put: bool, no_delete: bool, wanted: list[bool]
) -> None:
    found = WatcherSet()
    found.add(Watcher(SESSION, 1, (b"a", b"", no_put, no_delete, False), start=0))
    (group,) = found.match(b"a")
    assert [group.wants(0), group.wants(TOMBSTONE)] == wanted
