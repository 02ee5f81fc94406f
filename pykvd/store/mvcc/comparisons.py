"""Evaluates the comparisons of transactions; those over a range in bounded steps."""

from collections.abc import Generator
from functools import partial
from typing import Final

from pykvd.common.etcd.methods import STORE_REVISION
from pykvd.pb.rpc_pb2 import Compare, RangeRequest
from pykvd.store.mvcc.index import Page, ids_of
from pykvd.store.mvcc.operations import Comparison
from pykvd.store.mvcc.ranges import RangeReader
from pykvd.store.mvcc.record import LEASED, MAIN_SHIFT
from pykvd.store.mvcc.record_parsing import parse
from pykvd.store.mvcc.store import Store

_VERSION: Final = int(Compare.VERSION)
_CREATE: Final = int(Compare.CREATE)
_MOD: Final = int(Compare.MOD)
_VALUE: Final = int(Compare.VALUE)
_LEASE: Final = int(Compare.LEASE)
_EQUAL: Final = int(Compare.EQUAL)
_GREATER: Final = int(Compare.GREATER)
_LESS: Final = int(Compare.LESS)
_NOT_EQUAL: Final = int(Compare.NOT_EQUAL)


def holds(store: Store, compare: Comparison) -> bool:
    """Whether a comparison without a range holds now."""
    target = compare.target
    if target == _MOD:
        return _relates(compare.result, store.index.mod_revision(compare.key), compare.number)
    if target == STORE_REVISION:
        return _relates(compare.result, store.revision, compare.number)
    if target == _VALUE:
        framed = store.get(compare.key)
        # A comparison with the value of a missing key never holds.
        return framed is not None and _value_fits(compare, framed)
    number = 0
    if target == _LEASE:
        number = store.lease_of.get(compare.key, 0)
    elif (found := store.index.find(compare.key)) is not None:
        number = _attribute(target, found[0], found[1], found[2])
    return _relates(compare.result, number, compare.number)


def holds_without_keys(compare: Comparison) -> bool:
    """Whether a comparison is true of an empty range, which counts as a single missing key."""
    return compare.target != _VALUE and _relates(compare.result, 0, compare.number)


def holds_in_steps(
    store: Store, compare: Comparison, revision: int
) -> Generator[list[bytes], None, bool]:
    """Whether a comparison holds for every key of its range at a revision."""
    if compare.target == STORE_REVISION:
        return _relates(compare.result, revision, compare.number)
    wanted = RangeRequest(key=compare.key, range_end=compare.range_end)
    reader = RangeReader(store, wanted, revision)
    return (yield from reader.guarded(_holds_for_all(reader, compare)))


def _holds_for_all(reader: RangeReader, compare: Comparison) -> Generator[list[bytes], None, bool]:
    found = False
    for page in reader.pages():
        found = found or bool(page[0])
        fits = yield from _page_fits(compare, reader, page)
        if not fits:
            return False
        yield []
    return found or holds_without_keys(compare)


def _page_fits(
    compare: Comparison, reader: RangeReader, page: Page
) -> Generator[list[bytes], None, bool]:
    ids = ids_of(page[1])
    if compare.target == _VALUE:
        fitting = yield from reader.convert(ids, partial(_value_fits, compare))
        return all(fitting)
    if compare.target == _LEASE:
        leased = [each for each in ids if each & LEASED]
        numbers = yield from reader.convert(leased, _lease_of)
        if len(leased) < len(ids):
            numbers.append(0)
    else:
        rows = yield from reader.rows(page)
        numbers = [
            _attribute(compare.target, row.record_id, row.create, row.version) for row in rows
        ]
    return all(_relates(compare.result, number, compare.number) for number in numbers)


def _lease_of(framed: bytes) -> int:
    return parse(framed).lease


def _attribute(target: int, record_id: int, create: int, version: int) -> int:
    if target == _MOD:
        return record_id >> MAIN_SHIFT
    if target == _CREATE:
        return create
    return version if target == _VERSION else 0


def _value_fits(compare: Comparison, framed: bytes) -> bool:
    value = parse(framed).value
    operand = compare.value
    return _relates(compare.result, int(value > operand), int(value < operand))


def _relates(result: int, left: int, right: int) -> bool:
    """Return whether `left` has the relation `result` to `right`.

    An unknown relation holds, as in etcd.
    """
    if result == _EQUAL:
        return left == right
    if result == _GREATER:
        return left > right
    if result == _LESS:
        return left < right
    return left != right or result != _NOT_EQUAL
