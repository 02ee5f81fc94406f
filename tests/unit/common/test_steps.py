"""The helpers for work in steps, and the sorted keys that a range is deleted from."""

from hypothesis import example, given
from hypothesis import strategies as st

from pykvd.common.steps import ITEM_BYTES, Budget, finish, in_order, joined
from pykvd.store.mvcc.sorted_keys import SortedKeys

keys = st.integers(0, 150).map(lambda number: b"%03d" % number)


@given(st.sets(keys, max_size=100), st.integers(1, 5))
def test_incremental_sort_yields_all_keys_in_order_in_bounded_batches(unsorted, step):
    found = list(in_order(unsorted, step))
    assert [key for some in found for key in some] == sorted(unsorted)
    assert all(len(some) <= step for some in found)


def test_incremental_sort_yields_very_large_keys_one_at_a_time():
    large = [bytes([number]) * 10 * ITEM_BYTES for number in range(9)]
    assert [some for some in in_order(large[::-1], 10) if some] == [[key] for key in large]


def test_incremental_bytes_join_yields_control_after_each_very_large_chunk():
    pieces = [bytes([number]) * 10 * ITEM_BYTES for number in range(9)]
    assert len(list(joined(pieces.copy(), Budget(10)))) == 9
    assert finish(joined(pieces.copy(), Budget(10))) == b"".join(pieces)


spans = st.builds(
    lambda first, count: {b"%03d" % number for number in range(first, first + count)},
    st.integers(0, 150),
    st.integers(0, 40),
)


@given(st.lists(st.tuples(st.booleans(), spans | st.sets(keys)), max_size=12))
@example([(True, {b"%03d" % number for number in span}) for span in (range(21, 30), range(21))])
def test_sorted_key_list_matches_a_plain_set_after_random_bulk_adds_and_removes(changes):
    listed, model = SortedKeys(), set()
    listed._reset(4)
    for adds, some in changes:
        if adds:
            listed.add_all(sorted(some - model))
            model |= some
        else:
            listed.remove_all(sorted(some & model))
            model -= some
        listed._check()
        assert list(listed) == sorted(model)
        assert listed.bisect_left(b"075") == sum(key < b"075" for key in model)
        for key in (b"", b"020", b"0755", b"999"):
            later = sorted(each for each in model if each >= key)
            assert listed.between(key, None, 9) == later[:9]
            assert listed.between(key, b"040", 30) == [each for each in later if each < b"040"][:30]
            assert listed.count_between(key, None) == len(later)
            for end in (b"", b"040", b"0755", b"999"):
                assert listed.count_between(key, end) == sum(each < end for each in later)


def test_a_range_of_many_sublists_is_counted_while_keys_come_and_go():
    listed = SortedKeys(b"%05d" % number for number in range(0, 6000, 2))
    listed._reset(4)
    assert listed.count_between(b"00010", b"05990") == 2990
    listed.add(b"03001")
    listed.remove_all([b"00010", b"00012", b"05998"])
    assert listed.count_between(b"00010", b"05990") == 2989
    assert listed.count_between(b"00010", None) == 2993


def test_adding_a_few_scattered_keys_does_not_compare_all_others():
    class Key(bytes):
        comparisons = 0

        def __lt__(self, other):
            Key.comparisons += 1
            return super().__lt__(other)

    listed = SortedKeys(Key(b"%05d" % number) for number in range(0, 6000, 2))
    added = [b"%05d" % number for number in range(1, 6000, 600)]
    Key.comparisons = 0
    listed.add_all(added)
    assert Key.comparisons < 50 * len(added)
    assert list(listed) == sorted([*added, *(b"%05d" % number for number in range(0, 6000, 2))])
