"""Where a server is: `host:port`, `http://host:port`, `https://host:port`, `unix:path`."""

from __future__ import annotations

from errno import ECONNREFUSED
from typing import NamedTuple

from pykvd.common.hostport import join_host_port, split_host_port

DEFAULT_PORT = 2379
_UNIX = ("unix", "unixs")


def nothing_listens(error: BaseException) -> bool:
    """Whether a connection failed because no server is there."""
    if isinstance(error, FileNotFoundError):
        return error.filename is None  # a unix socket, not a certificate
    # asyncio joins the errors of several addresses in one text.
    refused = f"{error}".count(f"[Errno {ECONNREFUSED}]")
    return isinstance(error, ConnectionRefusedError) or 0 < refused == f"{error}".count("[Errno ")


class Endpoint(NamedTuple):
    """A parsed endpoint. `path` is set for unix sockets, `host` and `port` for others."""

    text: str
    host: str = ""
    port: int = 0
    path: str = ""
    secure: bool | None = None
    """Whether TLS is asked for; None where the text has no scheme, so that TLS settings decide."""

    @property
    def authority(self) -> str:
        """The `:authority` of calls."""
        if self.path:
            return "localhost"
        return join_host_port(self.host, self.port)

    @classmethod
    def parse(cls, text: str) -> Endpoint:
        """Raises ValueError that quotes the text."""
        scheme, colon, rest = text.partition(":")
        if colon and scheme in _UNIX:
            path = "/" + rest[2:].lstrip("/") if rest.startswith("///") else rest.removeprefix("//")
            if not path:
                raise ValueError(f"endpoint {text!r} has no path")
            return cls(text, path=path, secure=scheme == "unixs")
        scheme, _, rest = text.partition("://") if "://" in text else ("", "", text)
        scheme, address = scheme.lower(), rest.strip().rstrip("/")
        if scheme not in {"", "http", "https"}:
            raise ValueError(f"endpoint {text!r} has an unknown scheme")
        plain = not any(sign in address for sign in "/?#@")
        try:
            host, port = split_host_port(address, DEFAULT_PORT) if plain else ("", 0)
        except ValueError:
            raise ValueError(f"endpoint {text!r} has no valid port") from None
        if not host:
            raise ValueError(f"endpoint {text!r} is not a host and a port")
        secure = scheme == "https" if scheme else None
        # The zone of an IPv6 address is the name of an interface, and keeps its case.
        name, percent, zone = host.partition("%")
        return cls(text, name.lower() + percent + zone, port or DEFAULT_PORT, secure=secure)
