"""Lets a program end an object from a finalizer, a signal handler, a callback or any thread.

Finalizers and signal handlers run between any two instructions of a thread, which may hold a lock
of the client, read its socket, or run an embedded server. So each public method that ends something
goes through its runner, which defers the work of such a *reentrant* call to a thread or the loop.
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Final, Protocol, TypeVar, TypeVarTuple

from pykvd.client.runtime.threads import in_hub

if TYPE_CHECKING:
    from collections.abc import Callable
    from types import FrameType

    from pykvd.client.runtime.finalizers import Finalizers

T = TypeVar("T")
Ts = TypeVarTuple("Ts")

#: Modules that call a program's functions and overridden methods, and hold no lock meanwhile. A
#: call back into pykvd from there is safe, and does not count as reentrant.
_INTERFACES: Final = frozenset(
    [
        f"pykvd.client.sync.{name}"
        for name in ("client", "leading", "live", "queues", "recipes", "stm")
    ]
    + ["pykvd.client.runtime.statements", "pykvd.daemon.opening", "pykvd.daemon.database"]
)
#: Functions of `threading` and `logging` that hold a lock which closing a watch or the like may
#: need too. If a signal handler or finalizer interrupts one of them and calls pykvd, the call
#: counts as reentrant, so that the closing is deferred and cannot deadlock.
_LOCKING: Final = frozenset({"Event.wait", "Handler.handle"})


def call_back(function: Callable[[*Ts], T], *arguments: *Ts) -> T:
    """Call a program's callback, from which `is_reentrant` allows calls back into pykvd."""
    return function(*arguments)


def is_reentrant() -> bool:
    """Whether this call has interrupted pykvd's own code, as a signal handler or finalizer may.

    A call from gevent's event loop (the hub) counts too.

    The stack tells that at no cost to other calls, and no exception can leave it wrong.
    """
    frame: FrameType | None = sys._getframe(1)
    has_left = False
    while frame and frame.f_code is not call_back.__code__:
        module = str(frame.f_globals.get("__name__"))
        if not module.startswith("pykvd."):
            has_left = True
            if module in {"threading", "logging"} and frame.f_code.co_qualname in _LOCKING:
                return True
        elif has_left and module not in _INTERFACES:
            return True
        frame = frame.f_back
    return in_hub()


class Closable(Protocol):
    """The interface by which a watch, observer, mirror or download is closed internally."""

    closed: bool

    def close(self) -> None:
        """Cancel its stream and wake its reader; takes locks, but waits for no server."""


class Canceller(Protocol):
    """The part of a client's runner (blocking or asyncio) that closes watches and the like."""

    finalizers: Finalizers

    def cancel(self, close: Callable[[], None], *, defer: bool) -> None:
        """Call a `Closable.close`: now if that is safe and not deferred, else soon."""


class Closer:
    """Closes a source on request, or when its `owner` is garbage collected.

    A source is a watch, a mirror, a download or the observation of an election.
    """

    def __init__(self, runner: Canceller, source: Closable, owner: object | None) -> None:
        self._runner = runner
        self._source = source
        if owner is not None:
            runner.finalizers.add(owner, self.close)

    def close(self) -> None:
        """Mark the source as closed at once; its cleanup may be deferred."""
        self._source.closed = True
        self._runner.cancel(self._source.close, defer=is_reentrant())
        self._runner.finalizers.discard(self.close)
