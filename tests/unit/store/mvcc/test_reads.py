"""Responses to Ranges of one key, beside those of the reader for any range."""

from collections.abc import Iterator

import pytest

from pykvd.common.etcd.methods import STORE_REVISION
from pykvd.pb.rpc_pb2 import Compare, RangeRequest, TxnRequest, TxnResponse
from pykvd.store.mvcc.decoding import decode_range
from pykvd.store.mvcc.errors import CompactedError
from pykvd.store.mvcc.reads import encode_range, encode_totals, read_in_steps
from tests.unit.store.apply.machine import Machine, decoded, range_op


@pytest.fixture
def machine() -> Iterator[Machine]:
    made = Machine()
    made.put(b"k", bytes(300))
    made.put(b"empty", b"")
    made.put(b"k", b"2")
    made.delete(b"k")
    made.put(b"k", b"3")
    yield made
    made.close()


@pytest.mark.parametrize("key", [b"k", b"empty", b"none"])
def test_a_single_key_read_equals_a_range_over_only_that_key(machine: Machine, key: bytes) -> None:
    def answer(**fields) -> bytes:
        request = decode_range(RangeRequest(key=key, **fields).SerializeToString())
        return encode_range(machine.disk.store, b"", request)

    for revision in range(-1, 7):
        found = machine.disk.store.range(RangeRequest(key=key, range_end=key + b"\0"), revision)
        expected = b"".join(found.kvs) + encode_totals(found.more, found.count)
        assert {answer(revision=revision, limit=limit) for limit in (-1, 0, 1, 2)} == {expected}


@pytest.mark.parametrize(("revision", "succeeds"), [(6, True), (5, False), (0, False)])
def test_a_read_only_transaction_run_in_steps_can_compare_the_stores_current_revision(
    machine: Machine, revision: int, succeeds: bool
) -> None:
    compare = Compare(key=b"k", target=STORE_REVISION, mod_revision=revision)
    request = decoded(TxnRequest(compare=[compare], success=[range_op(b"a", b"z")]))
    pieces = [piece for step in read_in_steps(machine.disk.store, request) for piece in step]
    assert TxnResponse.FromString(b"".join(pieces)).succeeded == succeeds


def test_a_put_without_a_lease_detaches_the_key_from_its_lease(machine: Machine) -> None:
    machine.grant(7)
    machine.put(b"k", lease=7)
    machine.put(b"k", b"2")
    assert not machine.applier.lessor.leases[7].keys
    assert machine.get(b"k") == [(b"k", b"2")]


@pytest.mark.parametrize("end", [b"", b"l"])
def test_a_queued_range_fails_as_compacted_if_its_revision_is_compacted_before_it_starts(
    machine, end
):
    """It may wait for its turn while a snapshot is installed, or its hold runs out."""
    store = machine.disk.store
    steps = store.steps(RangeRequest(key=b"k", range_end=end), 2)
    store.compact(store.revision)
    list(store.sweep(1))
    with pytest.raises(CompactedError):
        next(steps)
