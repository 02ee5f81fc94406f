"""History is selected and encoded in runs, with the result of doing so event by event."""

from hypothesis import example, given
from hypothesis import strategies as st

from pykvd.common.steps import Budget, finish
from pykvd.store.watch.responses import encode_event, encode_events
from pykvd.store.watch.watcher import Watcher, WatcherSet
from tests.harness.models import model_settings
from tests.unit.store.mvcc.disk import Disk

KEYS = st.sampled_from([b"\0", b"a", b"a\0", b"ab", b"b", b"\xff"])
#: A key with the size of its value, or with None to delete it.
CHANGES = st.tuples(KEYS, st.sampled_from([None, 0, 100, 20_000]))


@model_settings(max_examples=100)
@given(
    writes=st.lists(st.lists(CHANGES, min_size=1, max_size=4), min_size=4, max_size=10),
    selector=st.tuples(KEYS, st.just(b"") | KEYS, st.booleans(), st.booleans(), st.just(False)),
    previous_from=st.none() | st.integers(-1, 6),
    step=st.sampled_from([1, 1000]),
)
@example(  # two events have one earlier value in the file, which fills a read
    writes=[[(b"a", 20_000)], [(b"b", 0)], [(b"a", 0), (b"a", None)], [(b"b", 0)], [(b"b", 0)]],
    selector=(b"a", b"", False, False, False),
    previous_from=-1,
    step=1,
)
def test_history_encoded_in_batches_equals_history_encoded_event_by_event(
    writes, selector, previous_from, step
):
    disk, events = Disk(recent_bytes=0), []
    store = disk.store
    try:
        for changes in writes:
            store.begin()
            for key, size in changes:
                if size is not None:
                    store.put(key, bytes(size), 0)
                elif store.get(key):
                    store.delete(key)
            events += store.end()
            if store.revision == 3:
                disk.commit()
        ids, keys = [each.record_id for each in events], [each.key for each in events]
        run = ids, [each.framed for each in events]
        encoded = finish(encode_events(run, keys, store, previous_from, Budget(step)))
        assert encoded == [encode_event(each, store, previous_from) for each in events]
    finally:
        disk.remove()
    watchers = WatcherSet()
    watchers.add(Watcher(None, 1, selector, start=1))
    group = watchers.groups[selector]
    matched = [at for at, key in enumerate(keys) if watchers.match(key) and group.wants(ids[at])]
    assert group.select(ids, keys) == matched
