"""Decides whom a daemon admits and when it ends. Pure; times are in seconds."""

from collections.abc import Hashable
from typing import Generic, TypeVar

from pykvd.daemon.protocol import LINGER_S, Hello, Settings, compatible

T = TypeVar("T", bound=Hashable)


class Users(Generic[T]):
    """The callers of one daemon. Invariant: once it is `ending`, it has no user and gets none."""

    def __init__(self, release: str, settings: Settings, now: float) -> None:
        self._release = release
        self._settings = settings
        self._observers: set[T] = set()
        self._idle_since = now
        self.admitted: set[T] = set()
        self.ending = False

    def arrive(self, caller: T, hello: Hello) -> str:
        """Admit a caller, or leave it waiting for the end, or return why it is refused."""
        if self.ending or hello.role == "observer":
            self._observers.add(caller)
            return ""
        conflict = self._conflict(hello)
        is_upgrade = hello.role == "application" and hello.release != self._release
        if not self.admitted and (conflict or is_upgrade):
            self.ending = True
        elif conflict:
            return f"{conflict}; close its other clients, or stop the processes that have them"
        else:
            self.admitted.add(caller)
        return ""

    def _conflict(self, hello: Hello) -> str:
        if hello.role == "application" and not compatible(hello.release, self._release):
            return f"it is in use with pykvd {self._release}, and this is {hello.release}"
        ours, theirs = self._settings, hello.settings
        if theirs is None or theirs == ours:
            return ""
        # Names only: a value may be a password.
        names = sorted(name for name in {*ours, *theirs} if ours.get(name) != theirs.get(name))
        return f"it is in use with another Config, which differs in {', '.join(names)}"

    def leave(self, caller: T, now: float) -> None:
        """Forget a caller whose connection has ended."""
        self._observers.discard(caller)
        if caller in self.admitted:
            self.admitted.remove(caller)
            self._idle_since = now

    def tick(self, now: float) -> None:
        """Begin to end if there has been no user for long enough, or someone waits for that."""
        if not self.admitted and (self._observers or now >= self._idle_since + LINGER_S):
            self.ending = True
