"""Records a client's writes to the items that it has claimed, to tell them from a producer's."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pykvd.client import errors
from pykvd.client.inputs.requests import applied_puts, puts_of
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.client.core.steps import Plan


class OwnWrites:
    """What this client and its namespaces have done to one key."""

    def __init__(self, *, may_remove: bool) -> None:
        self.revisions: set[int] = set()
        """Those of its puts."""
        self.unanswered: list[bytes] = []
        """The values of its puts that are in flight, or whose outcome is unknown."""
        self.may_remove = may_remove
        """Whether it has asked to delete the key, or the key may expire."""


def recorded(claimed: dict[bytes, OwnWrites], request: object, call: Plan[Any]) -> Plan[Any]:
    """Make the call of a write, and record what it does to the `claimed` keys."""
    for key in _deleted_keys(request):
        if own := claimed.get(key):
            own.may_remove = True
    puts = [(put, own) for put in puts_of(request) if (own := claimed.get(put.key))]
    if not puts:
        return (yield from call)
    for put, own in puts:
        own.unanswered.append(put.value)
        own.may_remove |= bool(put.lease)
    is_settled = False
    try:
        answer = yield from call
        written = {put.key for put in applied_puts(request, answer)}
        for put, own in puts:
            if put.key in written:
                own.revisions.add(answer.header.revision)
        is_settled = True
        return answer
    except errors.EtcdError as error:
        is_settled = not error.maybe_applied
        raise
    finally:
        if is_settled:
            for put, own in puts:
                own.unanswered.remove(put.value)


def _deleted_keys(request: object) -> Iterator[bytes]:
    """The first key of each deletion in a request."""
    if isinstance(request, rpc.DeleteRangeRequest):
        yield request.key
    elif isinstance(request, rpc.TxnRequest):
        for op in request.success[:] + request.failure[:]:
            if kind := op.WhichOneof("request"):
                yield from _deleted_keys(getattr(op, kind))
