"""Passes a daemon's lock, control socket and callers to its successor, as descriptors.

The lock is never free in between, so no caller can start a daemon with the old settings. Each
descriptor comes with one line: an empty object for the first two, then each caller's `Hello`.
"""

from __future__ import annotations

import os
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from pykvd.daemon.protocol import Hello, OpenError, Refused, encode, parse_response, send

if TYPE_CHECKING:
    from collections.abc import Mapping

#: Seconds that a successor may take to read a message.
SEND_TIMEOUT_S = 10.0


class Seat(NamedTuple):
    """The lock, control socket and callers that make a process its directory's daemon."""

    lock: int
    listener: socket.socket
    callers: Mapping[socket.socket, Hello] = {}

    def write_pid(self) -> None:
        """Put this process's ID into the lock's file."""
        # The disk may be full; only people read the process ID, so go on without it.
        with suppress(OSError):
            os.ftruncate(self.lock, 0)
            os.pwrite(self.lock, b"%d\n" % os.getpid(), 0)


def give(successor: socket.socket, seat: Seat) -> None:
    """Pass this daemon's file lock, control socket and client connections to its replacement.

    If the successor has died, the callers start a new daemon after this one.
    """
    lines = dict.fromkeys((seat.lock, seat.listener.fileno()), b"{}\n")
    lines |= {each.fileno(): encode(hello) for each, hello in seat.callers.items()}
    with suppress(OSError):
        successor.settimeout(SEND_TIMEOUT_S)
        for descriptor, line in lines.items():
            successor.sendall(line[socket.send_fds(successor, [line], [descriptor]) :])


def take(control: str, hello: Hello) -> Seat | None:
    """Take over the running daemon's lock, socket and callers, and wait for its end.

    Returns None if that daemon ends without handing over. Raises OpenError if it refuses.
    """
    lines = b""
    descriptors = []
    with socket.socket(socket.AF_UNIX) as daemon, suppress(FileNotFoundError, ConnectionError):
        daemon.connect(control)
        send(daemon, hello)
        while (received := socket.recv_fds(daemon, 1 << 16, 1))[0]:
            lines += received[0]
            descriptors += received[1]
            if not descriptors and lines.endswith(b"\n"):
                if isinstance(response := parse_response(lines.splitlines()[0]), Refused):
                    raise OpenError(response.reason)
                break
    if len(descriptors) < 2:
        return None
    for each in descriptors:
        os.set_inheritable(each, False)
    listener, *callers = (socket.socket(fileno=each) for each in descriptors[1:])
    hellos = map(Hello.parse, lines.splitlines()[2:])
    return Seat(descriptors[0], listener, dict(zip(callers, hellos, strict=True)))
