"""The ranges that a client has deleted last, so that its `undo` need not guess which it means."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from pykvd.pb import rpc_pb2 as rpc

KEPT: Final = 256
"""How many deletions are remembered: enough for each thread or task of a program that deletes a
prefix and undoes that at once.
"""


class _Deleted(NamedTuple):
    namespace: bytes
    key: bytes
    range_end: bytes
    revision: int
    time: float


class DeletedRanges:
    """Remembers a client's latest range deletions, for `undo`.

    A client and its namespaces share one instance; several threads may use it at a time.
    """

    def __init__(self) -> None:
        self._recent: deque[_Deleted] = deque(maxlen=KEPT)

    def add(
        self, namespace: bytes, request: rpc.DeleteRangeRequest, revision: int, now: float
    ) -> None:
        """Note that a request has deleted keys."""
        self._recent.append(_Deleted(namespace, request.key, request.range_end, revision, now))

    def last(self, namespace: bytes, request: rpc.DeleteRangeRequest, since: float) -> int:
        """The revision at which this client last deleted this range, if after `since`; else 0."""
        wanted = namespace, request.key, request.range_end
        return max(
            (
                each.revision
                for each in self._recent.copy()
                if (each.namespace, each.key, each.range_end) == wanted and each.time >= since
            ),
            default=0,
        )
