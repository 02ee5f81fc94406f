"""Connects to the first of a host's addresses that accepts (Happy Eyeballs, RFC 8305).

Blocking callers (here) and event loops (`dialling`) share `Race`. asyncio's own race serves
neither: uvloop lacks it, and it looks the name up itself.
"""

from __future__ import annotations

import errno
import socket
from contextlib import closing
from itertools import chain, zip_longest

from pykvd.common import clocks
from pykvd.common.platforms import POLLOUT, new_poll, socket_error
from pykvd.common.sockets.resolving import forward
from pykvd.common.sockets.tcp import set_tcp_options

#: Seconds that an address has to itself before the next one is tried too (RFC 8305, section 5).
HEAD_START_S = 0.25
# The longest single wait for a connection attempt, because `poll` accepts no infinite timeout.
_LONGEST_WAIT_S = 3600.0


class PartlyRefusedError(ConnectionRefusedError):
    """One address of a host refused, but another one or DNS was silent, so it may still be up."""


class Race:
    """Tries a host's addresses with staggered starts, until one accepts a connection.

    Call `step` until it gives a socket. It may block for `pause`, or else the caller waits that
    long for one of `pending` to become writable.
    """

    def __init__(self, host: str, port: int, addresses: list[str], timeout_s: float) -> None:
        self._name = forward(host)
        self._port = port
        self._untried = _interleaved(addresses)
        self._errors: dict[str, OSError] = {}
        self._next_at = clocks.monotonic()
        self._deadline = self._next_at + timeout_s
        self._has_gone = False
        self.pending: dict[int, tuple[socket.socket, str]] = {}
        """The sockets that are connecting and their addresses, by descriptor."""

    @property
    def pause(self) -> float:
        """Seconds to wait before calling `step` to advance the connection attempts."""
        due = self._next_at if self._untried or self._has_gone else self._deadline
        return max(0.0, min(min(due, self._deadline) - clocks.monotonic(), _LONGEST_WAIT_S))

    def step(self, wait_s: float = 0.0) -> socket.socket | None:
        """Advance the attempts; return the connected, non-blocking socket once there is one.

        Raises OSError with the reasons of all addresses.
        """
        poll = new_poll()
        for number in self.pending:
            poll.register(number, POLLOUT)
        for number, _ in poll.poll(wait_s * 1000) if self.pending else ():
            sock, address = self.pending.pop(number)
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if not code:
                self._name.accepted[self._port] = address
                set_tcp_options(sock)
                return sock
            sock.close()
            self._failed(address, socket_error(code))
        now = clocks.monotonic()
        if self.pending and now >= self._deadline:
            raise self._error()
        while self._untried and now >= self._next_at:
            self._next_at = now + HEAD_START_S
            address = self._untried.pop(0)
            try:
                self._begin(address)
            except OSError as error:
                self._failed(address, error)
        if not self.pending or (self._has_gone and now >= self._next_at):
            raise self._error()
        return None

    def close(self) -> None:
        """End the attempts that have not won."""
        # Drop the errors to break a cycle: the traceback of a raised one refers to this race.
        self._errors.clear()
        while self.pending:
            self.pending.popitem()[1][0].close()

    def _begin(self, address: str) -> None:
        host, _, zone = address.partition("%")
        sock = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
        self.pending[sock.fileno()] = sock, address
        sock.setblocking(False)
        code = sock.connect_ex((host, self._port, 0, int(zone)) if zone else (host, self._port))
        if code not in {0, errno.EINPROGRESS, errno.EWOULDBLOCK}:
            del self.pending[sock.fileno()]
            sock.close()
            raise socket_error(code)

    def _failed(self, address: str, error: OSError) -> None:
        self._errors[address] = error
        self._next_at = 0.0
        accepted = self._name.accepted
        if isinstance(error, ConnectionRefusedError) and accepted.get(self._port) == address:
            # The address that accepted last time now refuses, so the server is gone. Stop waiting
            # for its other, silent addresses, because an early leader election depends on learning
            # this quickly.
            accepted.pop(self._port, None)
            self._has_gone = True

    def _error(self) -> OSError:
        errors = self._errors | {address: TimeoutError() for _, address in self.pending.values()}
        dns = self._name.error
        if not dns and len({each.errno for each in errors.values()}) == 1:
            return errors.popitem()[1]
        reasons = [f"{at}: {each.strerror or 'no answer in time'}" for at, each in errors.items()]
        text = ", ".join(reasons)
        if dns:
            text = f"{dns}, and its last addresses fail: {text}"
        if any(isinstance(each, ConnectionRefusedError) for each in errors.values()):
            return PartlyRefusedError(text) if self.pending or dns else ConnectionRefusedError(text)
        return TimeoutError(text) if self.pending else OSError(text)


def _interleaved(addresses: list[str]) -> list[str]:
    """Alternate IPv6 and IPv4 addresses, so that a broken IP family delays only one attempt.

    See RFC 8305, section 4.
    """
    preferred = [each for each in addresses if (":" in each) == (":" in addresses[0])]
    others = [each for each in addresses if each not in preferred]
    return [each for each in chain(*zip_longest(preferred, others)) if each]


def race(host: str, port: int, addresses: list[str], timeout_s: float) -> socket.socket:
    """Connect to the first address that accepts; the socket keeps the timeout. Raises OSError."""
    with closing(Race(host, port, addresses, timeout_s)) as attempts:
        sock = None
        while sock is None:
            sock = attempts.step(attempts.pause)
    sock.settimeout(timeout_s)
    return sock


def connect_tcp(host: str, port: int, timeout_s: float) -> socket.socket:
    """Look a host up and connect, each within `timeout_s`. Blocks; raises OSError."""
    return race(host, port, forward(host).resolve(timeout_s), timeout_s)
