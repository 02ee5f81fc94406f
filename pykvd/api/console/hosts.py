"""Checks the host names by which browsers call the console.

A foreign page can make its own domain resolve to this server (DNS rebinding), and the browser then
treats both as one site. That does not work with an address or with `localhost`.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Collection

ANY = "*"
LOCALHOST = "localhost"


def is_loopback(host: str) -> bool:
    """Whether the host can be reached only from this machine."""
    if host == LOCALHOST or host.endswith("." + LOCALHOST):
        return True
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return False


class Hosts:
    """Accepts requests whose host is an address, `localhost`, or in `names`.

    With `local` it accepts only loopback addresses and `localhost`.
    """

    def __init__(self, names: Collection[str] = (), *, local: bool = False) -> None:
        self._names = frozenset(name.lower() for name in names) - {ANY}
        self.local = local

    def __contains__(self, host: str) -> bool:
        host = host.lower()
        if is_loopback(host):
            return True
        return not self.local and (host in self._names or _is_address(host))


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
