"""What a child process does with the objects that it inherits by `fork`.

A client connects anew. Leases, watches and the recipes built on them stay with the parent.
"""

from __future__ import annotations

import os
import threading

from pykvd.common.platforms import after_fork

_lock = threading.RLock()


def _renew_lock() -> None:
    global _lock  # noqa: PLW0603 - a thread of the parent may have held it
    _lock = threading.RLock()


after_fork(_renew_lock)


class OwningProcess:
    """Remembers the process that created an object, to detect its use after a fork."""

    def __init__(self) -> None:
        self._pid = os.getpid()

    @property
    def inherited(self) -> bool:
        """Whether the present process is a forked child of the one that created the object."""
        return os.getpid() != self._pid

    def check(self, what: str) -> None:
        """Raise RuntimeError if the object is used in a forked child."""
        if self.inherited:
            raise RuntimeError(f"this {what} belongs to the process before the fork: make another")


class PerProcess:
    """A part of a client whose state is reset when a child process first uses it."""

    def __init__(self) -> None:
        self._begin()
        self._pid = os.getpid()

    def _begin(self) -> None:
        """Create the state for this process; inherited state is left untouched."""
        raise NotImplementedError

    def _check_process(self) -> None:
        # Compare the pid, since servers written in C may fork without running Python's hooks.
        if os.getpid() != self._pid:
            with _lock:
                if os.getpid() != self._pid:
                    # Keep the inherited state, since its finalizers would close the parent's
                    # sockets and streams.
                    self._inherited = dict(vars(self))
                    self._begin()
                    self._pid = os.getpid()
