"""Follows unary calls to their end, for the log of slow requests and for samples of the load."""

from contextlib import suppress
from typing import Final

from google.protobuf.message import DecodeError, Message

from pykvd.api.v3.access import Access
from pykvd.cluster.node.observation.describe import describe, first_key
from pykvd.cluster.node.observation.loop_steps import LONG_S
from pykvd.cluster.node.observation.request_timings import RequestTimings
from pykvd.cluster.node.observation.slow import SlowRequest
from pykvd.common import memory
from pykvd.common.clocks import perf_counter
from pykvd.common.etcd import methods
from pykvd.common.logs import get_logger
from pykvd.common.status import Code
from pykvd.net.transport import Call, UnaryHandler
from pykvd.pb import pykvd_pb2 as pb
from pykvd.pb.writes_pb2 import WriteRequest

#: Methods that block by design, and so are never logged as slow requests.
_WAITING: Final = frozenset({methods.LOCK, methods.ELECTION_CAMPAIGN, methods.OVERVIEW_TOP})
#: The methods whose requests may appear in logs, by path. No other request is parsed, so no
#: password can be shown.
_SHOWN: Final[dict[str, type[Message]]] = {
    method.path: method.request
    for method in (
        methods.RANGE,
        methods.PUT,
        methods.DELETE_RANGE,
        methods.TXN,
        methods.COMPACT,
        methods.LEASE_GRANT,
        methods.LEASE_REVOKE,
    )
} | {
    methods.TREE_NAMES: pb.NamesRequest,
    methods.TIMELINE_HISTORY: pb.HistoryRequest,
    methods.TIMELINE_DELETED: pb.DeletedRequest,
}

_log = get_logger("api")


class Observer:
    """Records unary calls for the slow-request log and load samples; the `Guard` calls it."""

    def __init__(self, timings: RequestTimings, access: Access) -> None:
        self._user = access.user
        self._timings = timings
        self._slow = timings.slow_log
        self._usage = timings.usage
        self._limit = self._slow.limit

    def sampled(self, path: str, handler: UnaryHandler, call: Call, payload: bytes) -> bytes | None:
        """Run a handler, and count the request and the handler's time."""
        usage = self._usage
        key = first_key(_parse(path, payload))
        started = perf_counter()
        try:
            return handler(call, payload)
        finally:
            seconds = perf_counter() - started
            user = self._user(call)
            usage.add(call.peer, user, key, requests=1, size=len(payload), seconds=seconds)

    def held(self, path: str, call: Call, payload: bytes, seconds: float) -> None:
        """Record that a handler has blocked the event loop."""
        request = _parse(path, payload) if seconds > LONG_S else None
        method = path.rpartition("/")[2]
        self._timings.loop_steps.note(seconds, method, request, call.peer, self._user(call))

    def ended(
        self, path: str, payload: bytes, started: float, call: Call, code: int, size: int
    ) -> None:
        """Record a finished call if it was slow or the load is being sampled.

        `size` is that of the response, and `started` is a time of `perf_counter`.
        """
        seconds = perf_counter() - started
        if seconds > self._limit or self._usage.samples:
            try:
                self._record(path, payload, seconds, call, code, size)
            # A failure to record a call must not keep the client from getting its response.
            except Exception:  # noqa: BLE001
                memory.explain(_log, "could not record a call")

    def _record(
        self, path: str, payload: bytes, seconds: float, call: Call, code: int, size: int
    ) -> None:
        if self._usage.samples:
            key = first_key(_parse(path, payload))
            self._usage.add(call.peer, self._user(call), key, size=size)
        if seconds > self._limit and path not in _WAITING and self._slow.budget.take(call.peer):
            request = _parse(path, payload)
            slow = SlowRequest(
                address=call.peer,
                user=self._user(call),
                method=path.rpartition("/")[2],
                request="" if request is None else describe(None, request),
                request_bytes=len(payload),
                response_bytes=size,
                took_us=round(seconds * 1e6),
                status=Code(code).name,
            )
            self._slow.write(slow, self._timings.steps_of(call, seconds))


def _parse(path: str, payload: bytes) -> Message | None:
    with suppress(DecodeError):
        if path in methods.PLAIN:
            path, payload = methods.PLAIN[path], WriteRequest.FromString(payload).request
        if path in _SHOWN:
            return _SHOWN[path].FromString(payload)
    return None
