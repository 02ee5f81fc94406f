"""Where other machines can reach a member, and what they need to get in."""

from collections.abc import Sequence
from ipaddress import ip_address
from typing import NamedTuple
from urllib.parse import urlsplit


class Listeners(NamedTuple):
    """A member's listen URLs beyond loopback, which may differ from those that it advertises.

    `clients` are those that serve keys. `needs_login` says that anonymous clients get no keys, and
    `needs_certificate` that its `https` ports refuse clients without a certificate.
    """

    clients: Sequence[str] = ()
    peers: Sequence[str] = ()
    needs_login: bool = False
    needs_certificate: bool = False

    @classmethod
    def from_json(cls, value: object) -> "Listeners":
        """Read a member's report; one that is missing or malformed names no URL."""
        match value:
            case {
                "clients": list(clients),
                "peers": list(peers),
                "needs_login": bool(needs_login),
                "needs_certificate": bool(needs_certificate),
            }:
                return cls([*map(str, clients)], [*map(str, peers)], needs_login, needs_certificate)
        return cls()

    def checks_certificates_at(self, url: str) -> bool:
        """Whether the member refuses clients without a certificate at one of its client URLs."""
        return self.needs_certificate and url.startswith("https://")

    @property
    def unprotected(self) -> list[str]:
        """The client URLs at which anyone can read and write."""
        if self.needs_login:
            return []
        return [url for url in self.clients if not self.checks_certificates_at(url)]


def is_public(url: str) -> bool:
    """Whether other machines may reach a URL: it names neither loopback nor a unix socket."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return False
    host = parts.hostname
    if not host or not parts.scheme.startswith("http") or f".{host}".endswith(".localhost"):
        return False
    try:
        return not ip_address(host).is_loopback
    except ValueError:
        return True
