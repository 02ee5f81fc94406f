"""Ranges in steps against the plain model, while writes and compactions come between the steps."""

from collections.abc import Callable, Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.pb.rpc_pb2 import RangeRequest
from pykvd.store.mvcc.errors import CompactedError
from tests.harness.models import model_settings
from tests.unit.store.mvcc.requests import check_range, take_all
from tests.unit.store.mvcc.world import world


@pytest.fixture(autouse=True, scope="module")
def _forgetful() -> Iterator[None]:
    """Few creations and deletions are remembered, so that some are forgotten."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("pykvd.store.mvcc.index.CHURN_KEPT", 12)
        yield


KEYS = [b"%d" % number for number in range(10, 22)]
keys = st.sampled_from(KEYS)
ends = st.sampled_from((b"", b"\x00", b"\x00", b"15", b"20"))


@st.composite
def requests(draw: st.DrawFn) -> RangeRequest:
    """A Range of several keys."""
    request = RangeRequest(
        key=draw(st.sampled_from((b"\x00", b"\x00", b"12"))),
        range_end=draw(ends),
        limit=draw(st.sampled_from((0, 0, 1, 3, 7))),
        sort_order=draw(st.sampled_from(RangeRequest.SortOrder.values())),  # type: ignore[arg-type]  # open enum
        sort_target=draw(st.sampled_from(RangeRequest.SortTarget.values())),  # type: ignore[arg-type]  # open enum
        keys_only=draw(st.booleans()),
        count_only=draw(st.integers(0, 5)) == 0,
    )
    if draw(st.integers(0, 2)) == 0:
        request.min_mod_revision = draw(st.integers(0, 12))
        request.max_create_revision = draw(st.integers(0, 25))
    return request


#: One write: what becomes of some keys, None meaning that they are deleted.
values = st.one_of(st.none(), st.sampled_from((b"", b"a", b"bb", b"c" * 300)))
writes = st.dictionaries(keys, values, min_size=1, max_size=12)
#: A write, or a compaction so many revisions behind.
events = st.one_of(writes, writes, st.integers(0, 8))


@model_settings(max_examples=250)
@given(
    history=st.lists(events, min_size=4, max_size=20),
    request=requests(),
    step=st.sampled_from((1, 1, 2, 3)),
    back=st.sampled_from((0, 0, 1, 2, 5)),
    coming=st.lists(events, max_size=8),
    held=st.booleans(),
)
def test_a_range_read_in_steps_amid_writes_sees_a_single_revision_or_fails_as_compacted(
    history: list[dict[bytes, bytes | None] | int],
    request: RangeRequest,
    step: int,
    back: int,
    coming: list[dict[bytes, bytes | None] | int],
    held: bool,
) -> None:
    """None only where a sweep has begun to remove what the revision needs; never if it is held."""
    with world() as each:
        each.store.step = step
        for event in history:
            each.happen(event)
            revision = max(1, each.model.compacted, each.model.revision - back)
            found = take_all(each.store.steps(request, revision))
            check_range(request, found, each.model.range(request, revision))
        each.disk.commit()
        check_range(request, each.store.range(request, -1), each.model.range(request, 0))
        expected = each.model.range(request, revision)
        later = iter(coming)

        def between(kvs: list[bytes]) -> None:
            assert len(kvs) <= step
            # Whatever is overtaken must not go on.
            assert revision >= each.store.swept_revision
            if (event := next(later, None)) is not None:
                each.happen(event)

        with each.store.pinning(revision) as release:
            if not held:
                release()
            try:
                found = take_all(each.store.steps(request, revision), between)
            except CompactedError:
                assert not held
                assert revision < each.model.compacted
            else:
                check_range(request, found, expected)


def test_each_step_of_a_long_range_reads_a_bounded_number_of_keys() -> None:
    """However long the range and whatever is asked of it, a step does a step's work."""
    with world() as each:
        names = [b"%05d" % number for number in range(1200)]
        each.write(dict.fromkeys(names, b"x"))
        before = each.store.revision
        each.write(dict.fromkeys(names[::2], b"y"))
        each.write(dict.fromkeys(names[::3], None))
        for revision in (each.store.revision, before):
            for options in (
                {},
                {"keys_only": True},
                {"sort_order": RangeRequest.DESCEND},
                {"sort_order": RangeRequest.DESCEND, "sort_target": RangeRequest.VALUE},
                {"min_mod_revision": before, "limit": 300},
            ):
                request = RangeRequest(key=b"\x00", range_end=b"\x00", **options)
                sizes: list[int] = []
                each.store.step = 50
                found = take_all(each.store.steps(request, revision), _measure(sizes))
                assert max(sizes) <= 50
                check_range(request, found, each.model.range(request, revision))


def _measure(sizes: list[int]) -> Callable[[list[bytes]], object]:
    return lambda kvs: sizes.append(len(kvs))


def test_a_range_over_large_values_reads_fewer_records_per_step_to_stay_under_a_megabyte() -> None:
    with world() as each:
        each.write({b"%02d" % number: bytes(400_000) for number in range(40)})
        sizes: list[int] = []
        request = RangeRequest(key=b"\x00", range_end=b"\x00")
        each.store.step = 8
        steps = each.store.steps(request, each.store.revision)
        found = take_all(steps, lambda kvs: sizes.append(sum(map(len, kvs))))
        assert len(found.kvs) == 40
        # After the first step their size is known.
        assert max(sizes[1:]) < 1 << 20


def test_keys_recreated_during_a_compaction_sweep_appear_once_in_a_range() -> None:
    with world() as each:
        names = [b"%02d" % number for number in range(20)]
        request = RangeRequest(key=b"\x00", range_end=b"\x00")
        for _ in range(2):
            each.write(dict.fromkeys(names, b"x"))
        take_all(each.store.steps(request, each.store.revision - 1))
        each.store.compact(each.store.revision)
        sweep = each.store.sweep(1)
        for _ in names[:10]:
            next(sweep)
        each.write(dict.fromkeys(names, b"y"))
        revision = each.store.revision
        each.write(dict.fromkeys(names[1:], None))
        each.store.step = 5
        found = take_all(each.store.steps(request, revision))
        assert (found.count, len(found.kvs)) == (20, 20)
