"""Sends a small, urgent request to further members while the earlier ones are silent.

A silent member may hang, or it may be slow or far away. Nothing tells these apart in time, so every
attempt goes on until one of them has a response.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, cast

from pykvd.client.core import retry
from pykvd.client.transport import CallError
from pykvd.common import clocks
from pykvd.common.cycles import drop_cancellation
from pykvd.common.etcd.errors import Code, Failure
from pykvd.proxy.upstream import copy_error, most_telling

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable

    from pykvd.client.transport import AsyncStream, Metadata
    from pykvd.client.wire.asynchronous import AsyncioStream
    from pykvd.proxy.upstream import Upstream

#: The most attempts that wait at a time. Beyond that a new one replaces the oldest but one.
MAX_ATTEMPTS: Final = 16
STREAM_ENDED: Final = "the stream has ended"


class _Attempt:
    """One call to a member."""

    def __init__(self, endpoint: str) -> None:
        self.endpoint = endpoint
        self.stream: AsyncioStream | None = None
        self.opened_at = 0.0
        self._partial_bytes = 0

    def has_advanced(self) -> bool:
        """Whether further bytes of the response have arrived since the last call."""
        before = self._partial_bytes
        self._partial_bytes = self.stream.partial_bytes if self.stream else 0
        return self._partial_bytes > before


class Race:
    """Attempts at one call, of which the first with a response stays open until `close`."""

    #: The stream of the attempt that has won.
    stream: AsyncStream

    def __init__(
        self,
        upstream: Upstream,
        path: str,
        metadata: Metadata,
        *,
        needs_leader: bool = False,
        on_progress: Callable[[], None] = lambda: None,
    ) -> None:
        """With `needs_leader`, the first member that reports no leader ends the race.

        `on_progress` is called while a response is arriving, or may be behind a large message.
        """
        self._upstream = upstream
        self._path = path
        self._metadata = metadata
        self._needs_leader = needs_leader
        self._on_progress = on_progress
        self._attempts: list[_Attempt] = []
        #: The endpoint whose response or error has ended the race.
        self.endpoint = ""
        #: When the winner's stream opened, so that the time to connect can be left out.
        self.opened_at = 0.0

    async def run(
        self, begin: Callable[[AsyncStream], None], patience: float, shunned: Iterable[str] = ()
    ) -> bytes:
        """Start an attempt every `patience` seconds, and return the first response.

        None starts while a response is arriving, because a second one would share the link with it.
        `begin` sends the requests on each new stream. The endpoints in `shunned` come last. The
        winner of an earlier run, which has fallen silent or failed, takes part again.

        Raises CallError for a refusal, or if all members have failed and no stream is left.
        """
        pending = {asyncio.create_task(self._respond(each, begin)): each for each in self._attempts}
        tried = {*shunned, *(each.endpoint for each in self._attempts)}
        failed: dict[str, CallError] = {}
        is_overdue = bool(pending)
        is_due = True
        try:
            while True:
                if is_overdue:
                    self._suspect(self._attempts[-1], patience)
                if is_due:
                    attempt = self._add_attempt(tried)
                    pending[asyncio.create_task(self._respond(attempt, begin))] = attempt
                if len(pending) > MAX_ATTEMPTS:
                    surplus = list(pending)[1]
                    _cancel(surplus)
                    self._drop(pending.pop(surplus))
                done, _ = await asyncio.wait(
                    pending, timeout=patience, return_when=asyncio.FIRST_COMPLETED
                )
                for task in sorted(done, key=lambda each: isinstance(each.result(), CallError)):
                    attempt = pending.pop(task)
                    self.endpoint = attempt.endpoint
                    outcome = task.result()
                    if isinstance(outcome, bytes):
                        self._keep_only(attempt)
                        return outcome
                    self._fail(attempt, outcome, failed)
                advancing = [each for each in self._attempts if each.has_advanced()]
                if advancing or self._is_behind_large_message(patience, failed):
                    self._on_progress()
                is_overdue = not done and not advancing
                has_untried = len(tried) < len(self._upstream)
                is_due = is_overdue or not pending or (has_untried and not advancing)
        finally:
            for task in pending:
                _cancel(task)

    def send(self, message: bytes) -> None:
        """Send a further request on all open streams."""
        for attempt in self._attempts:
            if attempt.stream is not None:
                attempt.stream.send(message)

    def close(self) -> None:
        """End all attempts."""
        while self._attempts:
            self._drop(self._attempts[-1])

    def _add_attempt(self, tried: set[str]) -> _Attempt:
        """Choose a member that has not had its turn in this round; `tried` has the others."""
        if len(tried) >= len(self._upstream):
            tried.clear()
        attempt = _Attempt(self._upstream.pick(self._metadata, tried))
        tried.add(attempt.endpoint)
        self._attempts.append(attempt)
        return attempt

    async def _respond(
        self, attempt: _Attempt, begin: Callable[[AsyncStream], None]
    ) -> bytes | CallError:
        """Open an attempt's stream if it has none, and return its next message or its error."""
        try:
            if attempt.stream is None:
                opening = self._upstream.stream_at(attempt.endpoint, self._path, self._metadata)
                attempt.stream = cast("AsyncioStream", await opening)
                attempt.opened_at = clocks.monotonic()
                begin(attempt.stream)
            message = await attempt.stream.receive()
        except CallError as error:
            return copy_error(error)
        return CallError(Code.UNAVAILABLE, STREAM_ENDED) if message is None else message

    def _is_behind_large_message(self, silence: float, failed: Container[str]) -> bool:
        """Whether a member that was asked has sent parts of a large message during the silence.

        Members in `failed` do not count: one without a leader still sends such messages.
        """
        since = clocks.monotonic() - silence
        asked = (each.endpoint for each in self._attempts if each.stream)
        return any(self._upstream.is_sending(each, since) for each in asked if each not in failed)

    def _suspect(self, attempt: _Attempt, silence: float) -> None:
        """Avoid a silent attempt's member, unless its response may be behind a large message."""
        since = clocks.monotonic() - silence
        if attempt.stream is None or not attempt.stream.is_behind_message(since):
            self._upstream.avoid(attempt.endpoint)

    def _fail(self, attempt: _Attempt, error: CallError, failed: dict[str, CallError]) -> None:
        """Note an attempt's error in `failed`, by endpoint; raises CallError if the race ends."""
        self._drop(attempt)
        if not retry.blames_member(error):
            raise copy_error(error)
        self._upstream.avoid(attempt.endpoint)
        if self._needs_leader and Failure.of(error) is Failure.NO_LEADER:
            raise copy_error(error)
        failed[attempt.endpoint] = error
        if len(failed) >= len(self._upstream) and not any(each.stream for each in self._attempts):
            raise most_telling(list(failed.values()))

    def _keep_only(self, winner: _Attempt) -> None:
        assert winner.stream is not None
        self.stream = winner.stream
        self.opened_at = winner.opened_at
        for loser in [each for each in self._attempts if each is not winner]:
            self._drop(loser)

    def _drop(self, attempt: _Attempt) -> None:
        self._attempts.remove(attempt)
        if attempt.stream is not None:
            attempt.stream.close()


def _cancel(task: asyncio.Task[bytes | CallError]) -> None:
    task.cancel()
    task.add_done_callback(drop_cancellation)
