"""Where a server is: `host:port`, `http://host:port`, `https://host:port`, `unix:path`."""

from __future__ import annotations

import re
from typing import NamedTuple

from pykvd.common.hints import USE_OPEN, with_hint
from pykvd.common.sockets.hostport import MissingPortError, join_host_port, split_host_port

DEFAULT_PORT = 2379
UNIX = ("unix", "unixs")
IN_PROCESS = "in-process"
"""The name of the only endpoint of a client with a custom transport."""


class EndpointError(ValueError):
    """Raised for a text that is no endpoint; `go_text` says why in the words of etcdctl."""

    def __init__(self, message: str, go_text: str = "invalid host name") -> None:
        super().__init__(message)
        self.go_text = go_text


def clean(text: str) -> str:
    """Strip an endpoint of blanks, CSV quotes and a login, which etcdctl ignores too."""
    text = text.strip().strip('"')
    return re.sub(r"(?i)^(https?://)[^/?#]*@", r"\1", text) if "@" in text else text


def split_scheme(text: str) -> tuple[str, str]:
    """Split an endpoint into its lower-case scheme (empty if unknown) and address or path."""
    scheme, colon, rest = text.partition(":")
    scheme = scheme.lower()
    if colon and scheme in UNIX:
        return scheme, rest.removeprefix("//")
    if scheme in {"http", "https"} and rest.startswith("//"):
        return scheme, re.split("[/?#]", rest[2:], maxsplit=1)[0]
    return "", text.rstrip("/")


class Endpoint(NamedTuple):
    """A parsed endpoint. `path` is set for unix sockets, `host` and `port` for others."""

    text: str
    """The endpoint as it was written."""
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
    def parse(cls, text: str, *, needs_port: bool = False) -> Endpoint:
        """Parse an endpoint; raises an EndpointError that quotes the text."""
        text = clean(text)
        scheme, address = split_scheme(text)
        secure = scheme.endswith("s") if scheme else None
        if scheme in UNIX:
            if not address:
                raise EndpointError(f"endpoint {text!r} has no path", "missing address")
            return cls(text, path=address, secure=secure)
        if "://" in text and not scheme:
            raise EndpointError(f"endpoint {text!r} has an unknown scheme", "unknown scheme")
        default = None if needs_port else DEFAULT_PORT
        try:
            host, port = split_host_port(address.replace(":+", ":"), default, bare_ipv6=needs_port)
        except ValueError as error:
            missing = isinstance(error, MissingPortError)
            why = "missing port in address" if missing else "invalid port"
            raise EndpointError(f"endpoint {text!r} has no valid port", why) from None
        if not host and address[-1:].isdigit():
            host = "localhost"
        if not _is_host(host):
            why = f"endpoint {text!r} is not a host and a port"
            raise EndpointError(with_hint(why, USE_OPEN) if "/" in host else why)
        # The zone of an IPv6 address is the name of an interface, and keeps its case.
        name, percent, zone = host.partition("%")
        return cls(text, name.lower() + percent + zone, port or default or 0, secure=secure)


def _is_host(host: str) -> bool:
    if any(sign in host for sign in "/?#@"):
        return False
    # Apply the idna codec's rule for ASCII names here, as the codec takes a millisecond to load.
    if host.isascii():
        return all(0 < len(label) < 64 for label in host.removesuffix(".").split("."))
    try:
        # Try the idna encoding now. The resolver would do the same later, and raise a UnicodeError
        # where callers handle only OSError.
        return bool(host.encode("idna"))
    except UnicodeError:
        return False
