"""Plans, and the steps that they ask their runner to do.

A *plan* is a generator that yields steps and returns a result; failures of a step are thrown into
it. The runner does the I/O: that of `Client` with blocking calls, that of `AsyncClient` with
`await`. So everything that decides (retries, logins, watches that resume, locks) is written once,
reads from top to bottom, and is tested without a socket.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeGuard, TypeVar

from pykvd.client.transport import CallError
from pykvd.common.status import DEADLINE, Code

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.transport import AsyncStream, Metadata, Stream

T = TypeVar("T")
U = TypeVar("U")

REQUIRE_LEADER: Final[Metadata] = (("hasleader", "true"),)
"""Asks a member without a leader to refuse a call or end a stream, so that another is found."""


class Signal(Protocol):
    """An event for which client code can wait: `threading.Event` or `asyncio.Event`."""

    def set(self) -> None:
        """Wake the waiters, and let later ones pass."""

    def clear(self) -> None:
        """Make later waiters sleep."""

    def is_set(self) -> bool:
        """Whether a wait returns at once."""


class SoftDeadline(float):
    """A deadline for `Send` after which the reply is still welcome, until the time `final`.

    pykvd's own transports then raise `Overdue`. For all others it is a deadline like any other.
    """

    final: float


class Overdue(CallError):  # noqa: N818 - the call has not failed yet
    """A call has passed its `SoftDeadline`. It goes on as `stream`, which must be closed."""

    def __init__(self, stream: Stream | AsyncStream) -> None:
        super().__init__(Code.DEADLINE_EXCEEDED, DEADLINE)
        self.stream = stream


class StillArriving(TimeoutError):  # noqa: N818 - nothing is wrong
    """A `Receive` has timed out, but more of the next message has arrived since the last one."""

    def __init__(self, new_bytes: int, missing_bytes: int) -> None:
        super().__init__(DEADLINE)
        self.new_bytes = new_bytes
        self.missing_bytes = missing_bytes


class Send(NamedTuple):
    """An I/O step that makes a unary call; gives the reply's bytes, or raises CallError."""

    endpoint: str
    path: str
    request: bytes
    deadline: float
    metadata: Metadata


class Open(NamedTuple):
    """An I/O step that opens a gRPC stream; gives the stream, or raises CallError."""

    endpoint: str
    path: str
    deadline: float
    metadata: Metadata
    reconnect: bool = False
    """Whether this and later calls should use a new connection, if the transport can make one."""


class Receive(NamedTuple):
    """A step that gives a stream's next message or None; raises CallError or TimeoutError."""

    stream: Stream | AsyncStream
    deadline: float | None


class Await(NamedTuple):
    """An I/O step that waits until an event is set, or raises TimeoutError."""

    signal: Signal
    deadline: float | None


class Pause(NamedTuple):
    """Sleep for a number of seconds."""

    seconds: float


class Finish(NamedTuple):
    """An I/O step that runs the generator `plan` to its end, even if the caller stops waiting.

    The step gives the plan's result.

    A caller that is cancelled leaves at once, and so does one whose deadline has passed, with
    TimeoutError; the plan continues in the background.
    """

    plan: Plan[Any]
    deadline: float | None = None


class Detach(NamedTuple):
    """An I/O step that runs the generator `plan` in the background, ignoring etcd errors.

    The plan has to end by itself. The step gives False if an expendable plan could not start.
    """

    plan: Plan[None]
    expendable: bool = False
    """Whether closing the client need not wait for the plan."""
    is_attempt: bool = False
    """Whether the plan is an attempt at the caller's own call, and not other work."""


Step = Send | Open | Receive | Await | Pause | Finish | Detach
Plan = Generator[Step, Any, T]


def continues_call(step: Step) -> TypeGuard[Finish | Detach]:
    """Whether a step has a plan that is part of the caller's own call."""
    return isinstance(step, Finish) or (isinstance(step, Detach) and step.is_attempt)


def mapped(plan: Plan[T], convert: Callable[[T], U]) -> Plan[U]:
    """Run `plan`, a generator of I/O steps, and return its result converted by `convert`."""
    return convert((yield from plan))
