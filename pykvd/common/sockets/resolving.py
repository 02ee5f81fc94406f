"""Looks names up in threads, and keeps the last good answers for when DNS is slow or down.

Callers share a look-up, which goes on when they give up: their next attempt has its answer.
Blocking clients import this module, so it does without asyncio.
"""

from __future__ import annotations

import _thread
import re
import socket
from contextlib import contextmanager, suppress
from functools import lru_cache
from typing import TYPE_CHECKING

from pykvd.common import clocks
from pykvd.common.platforms import after_fork

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

#: Seconds that a caller waits for a fresh DNS answer before it uses the last good one.
FRESH_WAIT_S = 0.25
#: Seconds after which a look-up counts as lost; the system's resolver usually gives up sooner.
LOOKUP_S = 60.0
NO_ANSWER = "no answer from DNS"
NO_SUCH_HOST = "no such host in DNS"
#: The codes by which DNS denies a name; those of `herror` are HOST_NOT_FOUND and NO_DATA.
_DENIALS: dict[type, tuple[int, ...]] = {
    socket.gaierror: (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)),
    socket.herror: (1, 4),
}


class DnsError(OSError):
    """A name could not be looked up."""


def blames_dns(text: str) -> bool:
    """Whether the text of an error contains that of a `DnsError`, or Go's for the same."""
    return bool(re.search(r"\blookup \S+: ", text))


class Name:
    """The DNS look-ups of one host, and their last good answer.

    Threads share this object without a lock; at worst two look the host up.
    """

    def __init__(self, host: str, ask: Callable[[str], list[str]]) -> None:
        self._host = host
        self._ask = ask
        self._found: list[str] = []
        self._failure = ""
        self._asked_at: float | None = None
        self._waiting: set[Callable[[], object]] = set()
        self.accepted: dict[int, str] = {}
        """For each port, the host's address that accepted the last connection."""

    @property
    def error(self) -> DnsError | None:
        """The error of the latest look-up if it has failed or is still running; else None."""
        why = self._failure if self._asked_at is None else NO_ANSWER
        return DnsError(f"lookup {self._host}: {why}") if why else None

    def answer(self) -> list[str]:
        """Return the last good DNS answer. Raises DnsError if there is none."""
        if found := self._found:
            return found
        raise self.error or DnsError(f"lookup {self._host}: {NO_ANSWER}")

    @contextmanager
    def asking(self, wake: Callable[[], object], limit_s: float) -> Iterator[float]:
        """Begin or join a DNS look-up; yield how many seconds to wait for it to call `wake`."""
        if self._ask is _addresses and _is_address(self._host):
            self._found = [self._host]
            yield 0.0
            return
        self._waiting.add(wake)
        try:
            now = clocks.monotonic()
            since = self._asked_at
            if since is None or now - since > LOOKUP_S:
                since = self._asked_at = now
                self._start()
            yield max(0.0, min(limit_s, since + (FRESH_WAIT_S if self._found else LOOKUP_S) - now))
        finally:
            self._waiting.discard(wake)

    def resolve(self, limit_s: float = LOOKUP_S) -> list[str]:
        """Look the name up, and block for at most `limit_s`. Raises DnsError."""
        answered = _thread.allocate_lock()
        answered.acquire()
        with self.asking(answered.release, limit_s) as seconds:
            answered.acquire(timeout=seconds)
        return self.answer()

    def _start(self) -> None:
        try:
            # Use the low-level `_thread`: a `Thread` would fail at its end if gevent patched the
            # process meanwhile.
            _thread.start_new_thread(self._look_up, ())
        # No thread can start, because the interpreter is exiting or has none left; look up in this
        # one.
        except RuntimeError:
            self._look_up()

    def _look_up(self) -> None:
        try:
            self._found = self._ask(self._host)
            self._failure = ""
        # The resolver raises ValueError for a malformed host name.
        except ValueError:
            self._failure = NO_SUCH_HOST
        except OSError as error:
            if error.errno in _DENIALS.get(type(error), ()):
                # DNS says that the name no longer exists, so forget its cached addresses, which may
                # be somebody else's by now.
                self._found = []
                self._failure = NO_SUCH_HOST
            else:
                self._failure = NO_ANSWER if type(error) in _DENIALS else str(error)
        finally:
            self._asked_at = None
            for wake in self._waiting.copy():
                # RuntimeError means that the waiter is already woken, or that its event loop is
                # closed.
                with suppress(RuntimeError):
                    wake()


@lru_cache(maxsize=1024)
def forward(host: str) -> Name:
    """Return the shared `Name` that resolves `host` to IP addresses, in the system's order."""
    return Name(host, _addresses)


@lru_cache(maxsize=1024)
def reverse(address: str) -> Name:
    """Return the shared `Name` that resolves an IP address to host names."""
    return Name(address, _host_names)


def _is_address(host: str) -> bool:
    try:
        socket.inet_pton(socket.AF_INET6 if ":" in host else socket.AF_INET, host)
    except (OSError, ValueError):
        return False
    return True


def _addresses(host: str) -> list[str]:
    # Pass an ASCII name as bytes, since a str makes Python import its codec for international
    # names.
    name = host.encode() if host.isascii() else host
    found = socket.getaddrinfo(name or None, 0, type=socket.SOCK_STREAM)
    return [*dict.fromkeys(_with_zone(*each[4]) for each in found)]


def _with_zone(address: object, _port: object, _flow: object = 0, zone: object = 0) -> str:
    return f"{address}%{zone}" if zone else str(address)


def _host_names(address: str) -> list[str]:
    name, aliases, _ = socket.gethostbyaddr(address)
    return [name, *aliases]


# Forget all look-ups in a forked child, which has none of the threads that it would wait for.
after_fork(forward.cache_clear)
after_fork(reverse.cache_clear)
