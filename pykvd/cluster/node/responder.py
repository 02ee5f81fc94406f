"""The callers that wait for the outcome of a command or a read."""

import asyncio
from typing import Protocol

from pykvd.common import memory
from pykvd.common.cycles import outcome
from pykvd.common.etcd.errors import RpcError
from pykvd.common.logs import get_logger

_log = get_logger("node")


class Waiting(Protocol):
    """A call that its client may give up."""

    @property
    def done(self) -> bool:
        """Whether the caller has stopped waiting; its command must then not be proposed."""


class Responder(Waiting, Protocol):
    """Receives the outcome of a command; calls of the transport implement it."""

    def reply(self, message: bytes) -> None:
        """Receive the serialized response."""

    def fail(self, code: int, message: str) -> None:
        """Receive an error: a refusal, or (Unavailable, DeadlineExceeded) an unknown outcome."""


def refuse(responder: Responder, code: int, text: str) -> None:
    """Fail a responder. Never raises: the remaining responders must be answered too."""
    try:
        responder.fail(code, text)
    except Exception:  # noqa: BLE001 - the other calls must still be answered
        memory.explain(_log, "could not deliver an error to its caller")


class FutureResponder:
    """Lets a coroutine await a command, on behalf of a client's `call` if one is given."""

    def __init__(self, call: Waiting | None = None) -> None:
        self._call = call
        self.peer: str = getattr(call, "peer", "")
        self.future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    @property
    def done(self) -> bool:
        """Whether the coroutine was answered or cancelled, or its client has left."""
        return self.future.done() or (self._call is not None and self._call.done)

    async def wait(self) -> bytes:
        """The serialized response. Raises RpcError."""
        return await outcome(self.future)

    def reply(self, message: bytes) -> None:
        """Resolve the future."""
        if not self.future.done():
            self.future.set_result(message)

    def fail(self, code: int, message: str) -> None:
        """Fail the future with RpcError."""
        if not self.future.done():
            self.future.set_exception(RpcError(code, message))


class IgnoredOutcome:
    """Ignores the outcome of a command that the server itself proposes."""

    done = False

    def reply(self, message: bytes) -> None:
        """Discard the response."""

    def fail(self, code: int, message: str) -> None:
        """Discard the error."""


IGNORED = IgnoredOutcome()
