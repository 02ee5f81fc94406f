"""Records a client's writes to the items that it has claimed, to tell them from a producer's."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from pykvd.client import errors
from pykvd.client.inputs.requests import applied_puts, puts_of

if TYPE_CHECKING:
    from pykvd.client.core.steps import Plan


class OwnWrites:
    """A record of a client's puts to a claimed queue item, to tell them from a producer's."""

    def __init__(self) -> None:
        self.revisions: set[int] = set()
        """The revisions of this client's puts of the key."""
        self.unconfirmed: list[bytes] = []
        """The values of this client's puts that are in flight, or whose outcome is unknown."""


def recorded(claimed: dict[bytes, OwnWrites], request: object, call: Plan[Any]) -> Plan[Any]:
    """Run a write's call, and record its puts to the queue items that this client has claimed."""
    puts = [(put, own) for put in puts_of(request) if (own := claimed.get(put.key))]
    if not puts:
        return (yield from call)
    for put, own in puts:
        own.unconfirmed.append(put.value)
    is_settled = False
    try:
        response = yield from call
        written = {put.key for put in applied_puts(request, response)}
        for put, own in puts:
            if put.key in written:
                own.revisions.add(response.header.revision)
        is_settled = True
        return response
    except errors.EtcdError as error:
        is_settled = not error.maybe_applied
        raise
    finally:
        if is_settled:
            for put, own in puts:
                own.unconfirmed.remove(put.value)
