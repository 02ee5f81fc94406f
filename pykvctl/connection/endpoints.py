"""Endpoints as users write them: `host:port`, `:port`, `http(s)://..`, `unix(s)://path`."""

from typing import NamedTuple

from pykvd.client.wire.endpoint import Endpoint as Address
from pykvd.common.hostport import InvalidPortError, MissingPortError, split_host_port


class Endpoint(NamedTuple):
    """One server address.

    `text` is what the user wrote, `target` what is dialled, `address` what messages show, and `tls`
    is None if the TLS flags decide, because the text has no scheme for that.
    """

    text: str
    target: str
    address: str
    tls: bool | None

    def locate(self) -> Address:
        """The host and port, or the path; raises ValueError with Go's text."""
        if self.target.startswith("unix:"):
            return Address(self.text, path=self.target.removeprefix("unix:"))
        try:
            host, port = split_host_port(self.target, bare_ipv6=True)
        except MissingPortError:
            raise ValueError(f"address {self.address}: missing port in address") from None
        except InvalidPortError:
            raise ValueError(f"address {self.address}: invalid port") from None
        # Python's resolver raises UnicodeError for such names.
        if not host.isascii() or any(
            not 0 < len(n) < 64 for n in host.removesuffix(".").split(".")
        ):
            raise ValueError(f"address {self.address}: invalid host name")
        return Address(self.text, host, port)


_SCHEMES: dict[str, tuple[bool | None, bool]] = {
    "http": (False, False),
    "https": (True, False),
    "unix": (None, True),
    "unixs": (True, True),
}


def parse_endpoint(text: str) -> Endpoint:
    """The endpoint written as `text`; anything is accepted, bad addresses fail when dialled."""
    scheme, separator, rest = text.partition("://")
    if separator and scheme in _SCHEMES:
        tls, is_path = _SCHEMES[scheme]
        if is_path:
            return Endpoint(text, f"unix:{rest}", rest, tls)
        address = rest.partition("/")[0]
    else:
        tls, address = None, text
    target = f"localhost{address}" if address.startswith(":") else address
    return Endpoint(text, target, address, tls)


def parse_endpoints(texts: list[str]) -> list[Endpoint]:
    """All endpoints of the flag, blanks around them removed; an empty one is `""`, and fails."""
    return [parse_endpoint(text.strip() or '""') for text in texts]
