"""Restores selected keys in a running cluster, by ordinary writes.

Keys with a lease are left alone, in the archive and in the cluster: they describe present clients,
and would stay for ever without their leases.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.kv_pb2 import KeyValue

#: Keys and bytes in one transaction at most; servers allow 128 operations and 1.5 MiB by default.
KEYS_AT_ONCE = 64
BYTES_AT_ONCE = 512 << 10


class Change(NamedTuple):
    """A write that changes a key from `present` to `archived`; None for a missing key."""

    present: KeyValue | None
    archived: KeyValue | None

    @property
    def key(self) -> bytes:
        """The key."""
        pair = self.archived or self.present
        assert pair
        return pair.key

    @property
    def is_leased(self) -> bool:
        """Whether the key has a lease, now or in the archive."""
        return any(pair is not None and pair.lease for pair in self)


def changes(present: Iterable[KeyValue], archived: Iterable[KeyValue]) -> Iterator[Change]:
    """Compare two lists of pairs in the order of keys; equal values need no write."""
    now, then = iter(present), iter(archived)
    new, old = next(now, None), next(then, None)
    while new is not None or old is not None:
        if old is None or (new is not None and new.key < old.key):
            change, new = Change(new, None), next(now, None)
        elif new is None or old.key < new.key:
            change, old = Change(None, old), next(then, None)
        else:
            change, new, old = Change(new, old), next(now, None), next(then, None)
        if not _is_equal(change):
            yield change


def _is_equal(change: Change) -> bool:
    present, archived = change
    return bool(present and archived and present.value == archived.value)


def batches(wanted: Iterable[Change]) -> Iterator[list[Change]]:
    """The changes in groups that fit into a request; a large one is alone."""
    batch: list[Change] = []
    total = 0
    for each in wanted:
        size = 2 * len(each.key) + (len(each.archived.value) if each.archived else 0)
        if batch and (len(batch) == KEYS_AT_ONCE or total + size > BYTES_AT_ONCE):
            yield batch
            batch, total = [], 0
        batch.append(each)
        total += size
    if batch:
        yield batch


def transaction(batch: Sequence[Change]) -> rpc.TxnRequest:
    """The writes of a batch, which do nothing if one of its keys was changed since it was read."""
    return rpc.TxnRequest(
        compare=[
            rpc.Compare(
                key=each.key,
                target=rpc.Compare.MOD,
                result=rpc.Compare.EQUAL,
                mod_revision=each.present.mod_revision if each.present else 0,
            )
            for each in batch
        ],
        success=[_write(each) for each in batch],
    )


def _write(change: Change) -> rpc.RequestOp:
    archived = change.archived
    if archived is None:
        return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=change.key))
    return rpc.RequestOp(request_put=rpc.PutRequest(key=archived.key, value=archived.value))
