"""Which certificates the clients use, so that their expiry and that of their CAs is announced."""

import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import NamedTuple

#: Seconds for which a certificate counts as in use after its last connection began. This is just
#: over a day, so that the certificate of a daily job always counts.
REMEMBERED_S = 25 * 3600
#: The most client names for which the last connection is remembered.
NAMES_MAX = 1000


class Shown(NamedTuple):
    """A client's certificate: its common name, its expiry, and the DER of its trusted CA."""

    name: str
    expires: float
    anchor: bytes


class ClientCertificates:
    """Tracks the certificates of one listener's clients. Times are seconds since the epoch."""

    def __init__(self) -> None:
        self.connections: Counter[Shown] = Counter()
        #: For each client name: when it last connected, and with which certificate. Oldest first.
        self.last: dict[str, tuple[float, Shown]] = {}

    def connected(self, name: str, expires: float, anchor: bytes = b"") -> Callable[[], None]:
        """Record a client's connection; returns the function to call when the connection closes."""
        shown = Shown(name, expires, _interned(anchor))
        self.connections[shown] += 1
        self.last.pop(name, None)
        self.last[name] = time.time(), shown
        if len(self.last) > NAMES_MAX:
            del self.last[next(iter(self.last))]

        def closed() -> None:
            self.connections[shown] -= 1
            if not self.connections[shown]:
                del self.connections[shown]

        return closed


@lru_cache(maxsize=64)
def _interned(anchor: bytes) -> bytes:
    """Return one shared object for equal CAs, so that a worker's pickled counters stay small."""
    return anchor


def expiries(listeners: Sequence[ClientCertificates], now: float) -> dict[str, float]:
    """Return each client's earliest certificate expiry, among its open and latest connections."""
    found: dict[str, float] = {}
    for name, expires, _ in _in_use(listeners, now):
        found[name] = min(expires, found.get(name, expires))
    return found


def anchors(listeners: Sequence[ClientCertificates], now: float) -> set[bytes]:
    """Return the DER of the CAs that vouch for the client certificates that are in use."""
    return {each.anchor for each in _in_use(listeners, now)}


def _in_use(listeners: Sequence[ClientCertificates], now: float) -> list[Shown]:
    last = sorted(seen for each in listeners for seen in each.last.values())
    newest = {shown.name: shown for at, shown in last if now - at < REMEMBERED_S}
    return [*newest.values(), *(shown for each in listeners for shown in each.connections)]
