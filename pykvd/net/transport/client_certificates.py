"""Which certificates the clients use, so that their expiry can be announced."""

import time
from collections import Counter
from collections.abc import Callable, Sequence

#: Seconds for which a certificate counts after its last connection began: a daily job's does.
REMEMBERED_S = 25 * 3600
#: Most names whose last connection is remembered.
NAMES_MAX = 1000


class ClientCertificates:
    """Those of one listener, each as its common name and its expiry in seconds since the epoch."""

    def __init__(self) -> None:
        self.connections: Counter[tuple[str, float]] = Counter()
        #: By name, the oldest first: when it last connected, and that certificate's expiry.
        self.last: dict[str, tuple[float, float]] = {}

    def connected(self, name: str, expires: float) -> Callable[[], None]:
        """Note a connection; returns what to call at its end."""
        self.connections[name, expires] += 1
        self.last.pop(name, None)
        self.last[name] = time.time(), expires
        if len(self.last) > NAMES_MAX:
            del self.last[next(iter(self.last))]

        def closed() -> None:
            self.connections[name, expires] -= 1
            if not self.connections[name, expires]:
                del self.connections[name, expires]

        return closed


def expiries(listeners: Sequence[ClientCertificates], now: float) -> dict[str, float]:
    """By name, the first expiry among its open connections and its last one."""
    last = sorted((*seen, name) for each in listeners for name, seen in each.last.items())
    found = {name: expires for at, expires, name in last if now - at < REMEMBERED_S}
    for each in listeners:
        for name, expires in each.connections:
            found[name] = min(expires, found.get(name, expires))
    return found
