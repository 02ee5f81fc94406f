"""Evaluates the comparisons of transactions; those over a range in bounded steps."""

from collections.abc import Generator
from typing import Final

from pykvd.methods import STORE_REVISION
from pykvd.mvcc.index import Page, ids_of
from pykvd.mvcc.operations import Comparison
from pykvd.mvcc.ranges import RangeReader, Row
from pykvd.mvcc.record import LEASED, MAIN_SHIFT, parse
from pykvd.mvcc.store import Store
from pykvd.pb.rpc_pb2 import Compare, RangeRequest

_VERSION: Final = int(Compare.VERSION)
_CREATE: Final = int(Compare.CREATE)
_MOD: Final = int(Compare.MOD)
_VALUE: Final = int(Compare.VALUE)
_LEASE: Final = int(Compare.LEASE)
_EQUAL: Final = int(Compare.EQUAL)
_GREATER: Final = int(Compare.GREATER)
_LESS: Final = int(Compare.LESS)
_NOT_EQUAL: Final = int(Compare.NOT_EQUAL)
#: Values of a range that are read together; one that does not match ends the comparison.
_TOGETHER: Final = 100


def holds(store: Store, compare: Comparison) -> bool:
    """Whether a comparison holds now; over a range it must hold for every key."""
    target = compare.target
    if target == STORE_REVISION:
        return _relates(compare.result, store.revision, compare.number)
    if compare.range_end:
        return _finish(holds_in_steps(store, compare, store.revision))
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


def _finish(steps: Generator[list[bytes], None, bool]) -> bool:
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return bool(end.value)


def holds_in_steps(
    store: Store, compare: Comparison, revision: int
) -> Generator[list[bytes], None, bool]:
    """Whether a comparison holds for every key of its range at a revision."""
    if compare.target == STORE_REVISION:
        return _relates(compare.result, revision, compare.number)
    found = False
    wanted = RangeRequest(key=compare.key, range_end=compare.range_end)
    reader = RangeReader(store, wanted, revision)
    for page in reader.pages():
        found = found or bool(page[0])
        if not _page_fits(store, compare, reader, page):
            return False
        yield []
    # An empty range compares like a missing key.
    return found or (compare.target != _VALUE and _relates(compare.result, 0, compare.number))


def _page_fits(store: Store, compare: Comparison, reader: RangeReader, page: Page) -> bool:
    if compare.target != _VALUE:
        return all(_row_fits(store, compare, row) for row in reader.rows(page))
    ids = ids_of(page[1])
    for start in range(0, len(ids), _TOGETHER):
        records = store.backend.get_many(ids[start : start + _TOGETHER])
        if not all(_value_fits(compare, framed) for framed in records):
            return False
    return True


def _row_fits(store: Store, compare: Comparison, row: Row) -> bool:
    if compare.target == _LEASE and row.record_id & LEASED:
        number = parse(store.backend.get(row.record_id)).lease
    else:
        number = _attribute(compare.target, row.record_id, row.create, row.version)
    return _relates(compare.result, number, compare.number)


def _attribute(target: int, record_id: int, create: int, version: int) -> int:
    if target == _MOD:
        return record_id >> MAIN_SHIFT
    if target == _CREATE:
        return create
    return version if target == _VERSION else 0


def _value_fits(compare: Comparison, framed: bytes) -> bool:
    value, operand = parse(framed).value, compare.value
    return _relates(compare.result, int(value > operand), int(value < operand))


def _relates(result: int, left: int, right: int) -> bool:
    """Whether `left` is in the relation `result` to `right`; an unknown one holds, as in etcd."""
    if result == _EQUAL:
        return left == right
    if result == _GREATER:
        return left > right
    if result == _LESS:
        return left < right
    return left != right or result != _NOT_EQUAL
