"""Endpoints as in etcdctl, where a malformed one fails only when it is dialled."""

import re
from collections.abc import Iterable
from typing import NamedTuple

from pykvctl.errors import BadArgumentsError
from pykvd.client.wire.endpoint import UNIX, EndpointError, clean, split_scheme
from pykvd.client.wire.endpoint import Endpoint as Address

# Matches the start of a URL of `pykvd.connect`, such as `pykvd://host` or `file:app`. It does not
# match `file:2379`, which is the host `file` with a port.
_CONNECT_URL = re.compile(r"(?i)pykvds?://|file:(?!\d+$)")


class Endpoint(NamedTuple):
    """One server address.

    `text` is what the user wrote, `target` what is dialled, `address` what messages show, and `tls`
    is None if the TLS flags decide, because the text has no scheme for that.
    """

    text: str
    target: str
    address: str
    tls: bool | None
    remote: int = 0
    """The ID of a member whose only address is a socket on another host; see `remote.py`."""

    @property
    def is_daemon_socket(self) -> bool:
        """Whether the endpoint is named as the socket of a `pykvd.open` directory."""
        return self.text.endswith("/daemon/socket")

    def locate(self) -> Address:
        """Return the host and port, or the socket path; raises ValueError in Go's words."""
        try:
            return Address.parse(self.text, needs_port=True)
        except EndpointError as error:
            raise ValueError(f"address {self.address}: {error.go_text}") from None


def parse_endpoint(text: str) -> Endpoint:
    """Parse a server address; an empty address is shown as two double quotes."""
    text = clean(text) or '""'
    scheme, address = split_scheme(text)
    prefix = "unix:" if scheme in UNIX else "localhost" if address.startswith(":") else ""
    tls = None if scheme in {"", "unix"} else scheme != "http"
    return Endpoint(text, prefix + address, address, tls)


def parse_endpoints(texts: list[str]) -> list[Endpoint]:
    """Parse each of the addresses in a list such as that of --endpoints."""
    return [parse_endpoint(text) for text in texts]


def refuse_connect_urls(texts: Iterable[str]) -> None:
    """Raise BadArgumentsError if an endpoint is a URL of `pykvd.connect`.

    The error does not quote the URL, which may contain a password.
    """
    if any(_CONNECT_URL.match(clean(text)) for text in texts):
        raise BadArgumentsError(
            "an endpoint is HOST:PORT or a directory; give a URL of pykvd.connect as --url"
        )


def without_logins(texts: Iterable[str]) -> str:
    """Return a value of --endpoints that may be printed: a URL may have a password in it."""
    return ",".join(map(clean, texts))
