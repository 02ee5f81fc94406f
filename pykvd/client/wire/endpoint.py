"""Where a server is: `host:port`, `http://host:port`, `https://host:port`, `unix:path`."""

from __future__ import annotations

import re
from errno import ECONNREFUSED
from typing import NamedTuple

DEFAULT_PORT = 2379
_UNIX = ("unix", "unixs")
_HOST_AND_PORT = re.compile(r"([a-z0-9.-]+):([1-9][0-9]{0,4})")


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
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @classmethod
    def parse(cls, text: str) -> Endpoint:
        """Raises ValueError that quotes the text."""
        scheme, colon, rest = text.partition(":")
        if colon and scheme in _UNIX:
            path = "/" + rest[2:].lstrip("/") if rest.startswith("///") else rest.removeprefix("//")
            if not path:
                raise ValueError(f"endpoint {text!r} has no path")
            return cls(text, path=path, secure=scheme == "unixs")
        plain = _HOST_AND_PORT.fullmatch(text)
        if plain and int(plain[2]) < 1 << 16:
            return cls(text, host=plain[1], port=int(plain[2]))
        from urllib.parse import urlsplit  # noqa: PLC0415 - host:port starts sooner without

        parts = urlsplit(text if "://" in text else f"//{text}")
        if parts.scheme not in {"", "http", "https"}:
            raise ValueError(f"endpoint {text!r} has an unknown scheme")
        try:
            port = parts.port
        except ValueError:
            raise ValueError(f"endpoint {text!r} has no valid port") from None
        if not parts.hostname or parts.path.strip("/") or parts.query or parts.username:
            raise ValueError(f"endpoint {text!r} is not a host and a port")
        secure = parts.scheme == "https" if parts.scheme else None
        return cls(text, host=parts.hostname, port=port or DEFAULT_PORT, secure=secure)
