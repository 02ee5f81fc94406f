"""The interface through which a caller receives the outcome of a command or a read."""

import asyncio
from typing import Protocol

from pykvd.common import memory
from pykvd.common.cycles import outcome
from pykvd.common.etcd.errors import RpcError
from pykvd.common.logs import get_logger

#: Error for a call whose reply could not be delivered although its command took effect.
UNDELIVERED = "pykvd: the request was carried out, but its answer could not be delivered"

_log = get_logger("node")


class WaitingCall(Protocol):
    """A client's call that is in progress, and that the client may cancel."""

    @property
    def done(self) -> bool:
        """Whether the caller has stopped waiting; its command must then not be proposed."""


class Responder(WaitingCall, Protocol):
    """Receives the outcome of a command; calls of the transport implement it."""

    def reply(self, message: bytes) -> None:
        """Deliver the serialized response to the caller."""

    def fail(self, code: int, message: str) -> None:
        """Deliver an error: a refusal, or (Unavailable, DeadlineExceeded) an unknown outcome."""


def refuse(responder: Responder, code: int, text: str) -> None:
    """Send a responder an error. Never raises, so that the remaining callers get theirs too."""
    try:
        responder.fail(code, text)
    except Exception:  # noqa: BLE001 - the other calls must still be answered
        memory.explain(_log, "could not deliver an error to its caller")


class FutureResponder:
    """Lets a coroutine await a command, on behalf of a client's `call` if one is given."""

    def __init__(self, call: WaitingCall | None = None) -> None:
        self._call = call
        self.peer: str = getattr(call, "peer", "")
        self.future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    @property
    def done(self) -> bool:
        """Whether the waiting coroutine has its outcome or was cancelled, or its client left."""
        return self.future.done() or (self._call is not None and self._call.done)

    async def wait(self) -> bytes:
        """Wait for the command's outcome and return its serialized response. Raises RpcError."""
        return await outcome(self.future)

    def reply(self, message: bytes) -> None:
        """Wake the waiting coroutine with the command's serialized response."""
        if not self.future.done():
            self.future.set_result(message)

    def fail(self, code: int, message: str) -> None:
        """Wake the waiting coroutine with an RpcError of this code and message."""
        if not self.future.done():
            self.future.set_exception(RpcError(code, message))


class IgnoredOutcome:
    """A responder that discards the outcome, for commands that the server itself proposes."""

    done = False

    def reply(self, message: bytes) -> None:
        """Discard the response, for which nobody waits."""

    def fail(self, code: int, message: str) -> None:
        """Discard the error, for which nobody waits."""


IGNORED = IgnoredOutcome()
