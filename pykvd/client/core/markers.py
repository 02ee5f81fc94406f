"""Gets trustworthy progress reports from an etcd whose own reports are unreliable. No I/O.

Asked while a watch is still behind, etcd before 3.4.25 and 3.5.8 reports progress all the same, and
its report can overtake events. From there up to 3.4.30 and 3.5.12 it may never report again.

etcd serves the watches that are behind in rounds, and cancels compacted ones as a round begins. A
*marker* is a probe watch that always counts as compacted. Of two consecutive markers, the second is
cancelled after all events of the first one's round. So two markers precede the request for
progress, and two more precede passing the report on.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.client.transport import CallError
from pykvd.common.etcd.errors import Failure
from pykvd.common.status import Code
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable

BEFORE_ANY_REVISION: Final = -2
"""The start revision of a marker. It is not -1, for which etcd drops other watches' events."""
PROGRESS_REQUEST: Final = rpc.WatchRequest(progress_request={}).SerializeToString()
_ROUNDS: Final = 2
_ALL_WATCHES: Final = -1


def needs_markers(version: str) -> bool:
    """Whether etcd of this version may send wrong progress reports, which need checking."""
    return version.startswith(("3.4.", "3.5."))


def may_have_more(response: rpc.WatchResponse) -> bool:
    """Whether a watch response ends before the store's revision, so more events may follow."""
    events = response.events
    return bool(events) and events[-1].kv.mod_revision < response.header.revision


class MarkerRefusedError(CallError):
    """etcd has refused a marker, a dummy watch that shows how far it has sent a stream's events.

    The usual cause is that the stream's token has expired.

    The watch itself goes on, because etcd checks a token only when a watch is created.
    """


class Markers:
    """Works around old etcd's early progress reports, by waiting for dummy watches (markers).

    The stream must have only one real watch.

    The server must have confirmed that watch already.
    """

    def __init__(
        self, watch: rpc.WatchCreateRequest, watch_id: int, send: Callable[[bytes], None]
    ) -> None:
        """Set up the checks of `watch`'s progress reports; `send` writes to its stream."""
        self._send = send
        self._watch_id = watch_id
        self._marker = rpc.WatchCreateRequest(
            key=watch.key,
            range_end=watch.range_end,
            start_revision=BEFORE_ANY_REVISION,
            watch_id=watch_id,
        )
        self._is_pending = False
        """Whether a marker is at the server."""
        self._rounds = _ROUNDS
        """The markers still to be cancelled before the watch is known to have caught up."""
        self._report: rpc.WatchResponse | None = None
        """The progress report that is held back until those markers are cancelled."""

    def ask_progress(self) -> None:
        """Ask etcd for a progress report, after dummy watches show that events are all sent."""
        if not self._rounds:
            self._send(PROGRESS_REQUEST)
        elif not self._is_pending:
            self._is_pending = True
            self._marker.watch_id += 1
            self._request(rpc.WatchRequest(create_request=self._marker))

    def receive(self, response: rpc.WatchResponse) -> rpc.WatchResponse | None:
        """Take a message of the stream; returns the message to act on, if there is one.

        Raises:
            MarkerRefusedError: the request for progress gets no report; it may be made again.

        """
        if response.watch_id == self._watch_id:
            if may_have_more(response):
                self._rounds = _ROUNDS
            return response
        if response.created and response.canceled:
            # A marker is a dummy watch of a compacted revision, sent only to see when etcd cancels
            # it. The latest etcd releases refuse it at once as compacted instead, which counts as
            # its cancellation. Any other refusal is an error.
            if not response.cancel_reason.endswith(Failure.COMPACTED.text):
                self._is_pending = False
                self._report = None
                raise MarkerRefusedError(Code.UNAVAILABLE, response.cancel_reason)
            return self._marker_ended()
        if response.watch_id == _ALL_WATCHES:
            self._report = response
            self._rounds = _ROUNDS
            self.ask_progress()
        elif response.compact_revision and self._is_pending_marker(response.watch_id):
            # etcd has reported our marker (a dummy watch of a compacted revision) as compacted.
            # Cancel it explicitly, or etcd would go on counting it as a watch that is behind.
            self._request(rpc.WatchRequest(cancel_request={"watch_id": response.watch_id}))
            return self._marker_ended()
        return None

    def _is_pending_marker(self, watch_id: int) -> bool:
        """Whether a cancellation is for the dummy watch (marker) now open, and no duplicate.

        With hundreds of watches behind, etcd sends a cancellation more than once.
        """
        return self._is_pending and watch_id == self._marker.watch_id

    def _marker_ended(self) -> rpc.WatchResponse | None:
        self._is_pending = False
        self._rounds -= 1
        if self._rounds or self._report is None:
            self.ask_progress()
            return None
        report, self._report = self._report, None
        return report

    def _request(self, request: rpc.WatchRequest) -> None:
        self._send(request.SerializeToString())
