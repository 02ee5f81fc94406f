"""One call as the services see it."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any

from pykvd.common.etcd.errors import Code
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from pykvd.net.transport import StreamReceiver


class ClientCall:
    """`pykvd.net.transport.Call` and, for keep-alives, `Stream`: the first answer counts."""

    def __init__(self, answered: Callable[[int, str, bytes], None], token: str = "") -> None:
        self.on_done: Callable[[], None] | None = None
        self.on_end = None
        self.done = False
        self.metadata: Mapping[str, str | bytes] = {"token": token} if token else {}
        self.deadline: float | None = None
        self.timeout = 0.0
        """What the client allows, in seconds."""
        self.peer = "127.0.0.1:1"
        self.common_name = ""
        self.buffered = 0
        self.congested = False
        self._answered = answered

    def reply(self, message: bytes) -> None:
        """Answer OK."""
        self._answer(Code.OK, "", message)

    send = reply

    def fail(self, code: int, message: str) -> None:
        """Answer with an error."""
        self._answer(code, message, b"")

    def finish(self, code: int = 0, message: str = "") -> None:
        """End a stream."""
        self._answer(code or Code.CANCELLED, message, b"")

    def give_up(self) -> None:
        """The client does not wait any more."""
        self.done = True
        if self.on_done:
            self.on_done()

    def expire(self, code: int, text: str) -> None:
        """The deadline has passed by the server's clock."""
        self._answer(code, text, b"")
        self.give_up()

    def _answer(self, code: int, text: str, message: bytes) -> None:
        if not self.done:
            self.done = True
            self._answered(code, text, message)

    def send_headers(self) -> None:
        """Nothing to see."""

    def send_shared(self, framed: bytes, count: int = 1) -> None:
        """Not for calls like these."""

    def pause_reading(self) -> None:
        """Nothing more is sent."""

    def resume_reading(self) -> None:
        """Nothing more is sent."""


class StreamCall(ClientCall):
    """A call that is answered by a stream: its messages are merged into one, as the API allows.

    `slow` tells after each message for how many seconds the client takes no more of them.
    """

    def __init__(
        self,
        answered: Callable[[int, str, bytes], None],
        token: str,
        slow: Callable[[], float],
    ) -> None:
        super().__init__(answered, token)
        self.receiver: StreamReceiver | None = None
        self._messages: list[bytes] = []
        self._slow = slow

    def send(self, message: bytes) -> None:
        """Take one message."""
        self._messages.append(
            rpc.RangeStreamResponse.FromString(message).range_response.SerializeToString()
        )
        seconds = self._slow()
        if seconds:
            self.congested = True
            asyncio.get_running_loop().call_later(seconds, self._drain)

    def _drain(self) -> None:
        self.congested = False
        if self.receiver is not None and not self.done:
            self.receiver.writable()

    def finish(self, code: int = 0, message: str = "") -> None:
        """End the stream."""
        self._answer(code, message, b"".join(self._messages))

    def give_up(self) -> None:
        """The client does not wait any more."""
        self.done = True
        if self.receiver is not None:
            self.receiver.closed()


class InjectedError(Exception):
    """Raised on purpose, wherever the server's code happens to be."""


class CursedCall:
    """What the server sees of a call that raises from the `touches`th time on that it is used."""

    def __init__(self, call: ClientCall, touches: int) -> None:
        object.__setattr__(self, "_call", call)
        object.__setattr__(self, "_touches", touches)

    def _touch(self) -> None:
        left = object.__getattribute__(self, "_touches") - 1
        object.__setattr__(self, "_touches", left)
        if left <= 0:
            raise InjectedError

    def __getattr__(self, name: str) -> Any:
        # A stream is ended by the transport itself, whatever the service did; `done` is a field.
        if name not in ("finish", "done"):
            self._touch()
        return getattr(object.__getattribute__(self, "_call"), name)

    def __setattr__(self, name: str, value: object) -> None:
        self._touch()
        setattr(object.__getattribute__(self, "_call"), name, value)
