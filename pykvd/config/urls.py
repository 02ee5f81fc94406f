"""Listening and advertised addresses: the URL lists of the server's options."""

from __future__ import annotations

import re
from dataclasses import dataclass
from functools import total_ordering

from pykvd.common.sockets.hostport import InvalidPortError, MissingPortError, is_ip, split_host_port
from pykvd.config.values import quote

_SCHEME = re.compile(r"([a-zA-Z][a-zA-Z0-9+.-]*):")
_SECURE = frozenset({"https", "unixs"})
_UNIX = frozenset({"unix", "unixs"})


@total_ordering
@dataclass(frozen=True, slots=True, eq=False)
class URL:
    """One address: `http://10.0.0.1:2379`, `unix:///run/pykvd.sock`."""

    text: str
    """The whole URL, by which it is ordered and printed."""
    scheme: str
    """`http`, `https`, `unix` or `unixs`."""
    host: str
    """The host, without the brackets of IPv6; for a unix socket the part before the first slash."""
    port: int | None
    """The TCP port; None for a unix socket."""
    path: str = ""
    """The rest of a unix socket's path, with its leading slash; empty for TCP."""

    def __str__(self) -> str:
        return self.text

    def __hash__(self) -> int:
        return hash(self.text)

    def __eq__(self, other: object) -> bool:
        return self.text == other.text if isinstance(other, URL) else NotImplemented

    def __lt__(self, other: URL) -> bool:
        return self.text < other.text

    @property
    def is_secure(self) -> bool:
        """Whether the scheme requires TLS."""
        return self.scheme in _SECURE

    @property
    def tcp_scheme(self) -> str:
        """`https` if this URL requires TLS, and else `http`."""
        return "https" if self.is_secure else "http"

    @property
    def is_unix(self) -> bool:
        """Whether this is a unix socket rather than TCP."""
        return self.scheme in _UNIX

    @property
    def socket_path(self) -> str:
        """The file of a unix socket; without a slash in front it is relative."""
        return self.host + self.path

    @property
    def authority(self) -> str:
        """The URL's `host:port` as it was written, including the brackets of IPv6."""
        rest = self.text.split("://", 1)[1]
        return rest[: len(rest) - len(self.path)] if self.path else rest

    @property
    def address(self) -> str:
        """The address to bind, which is equal for URLs that differ only in TLS."""
        return self.socket_path if self.is_unix else self.authority

    @classmethod
    def parse(cls, text: str) -> URL:
        """Parse a URL; raises ValueError with etcd's reason."""
        match = _SCHEME.match(text)
        if match is None:
            raise ValueError(_unparsable(text))
        scheme = match[1].lower()
        rest = text[match.end() :]
        if scheme not in {"http", "https", "unix", "unixs"}:
            raise ValueError(f"URL scheme must be http, https, unix, or unixs: {text}")
        address, slash, tail = rest.removeprefix("//").partition("/")
        if scheme in _UNIX:
            return cls(f"{scheme}:{rest}", scheme, address, None, slash + tail)
        host, port = _host_and_port(text, address if rest.startswith("//") else "")
        if slash:
            raise ValueError(f"URL must not contain a path: {text}")
        return cls(f"{scheme}:{rest}", scheme, host, port)


def parse_urls(text: str) -> tuple[URL, ...]:
    """The distinct URLs of a comma-separated list, sorted; an empty text is the empty list."""
    if not text:
        return ()
    return tuple(sorted({URL.parse(item.strip()) for item in text.split(",")}))


def parse_address(text: str, like: URL) -> URL:
    """Parse a URL; a missing scheme or port is taken from `like`. Raises ValueError."""
    if "://" in text:
        return URL.parse(text)
    tail = text.rpartition("]")[2] if text.startswith("[") else text
    port = "" if ":" in tail else f":{like.port or 2380}"
    return URL.parse(f"{like.tcp_scheme}://{text}{port}")


def format_urls(urls: tuple[URL, ...]) -> str:
    """Join URLs with commas, in the form that `parse_urls` reads."""
    return ",".join(map(str, urls))


def parse_members(text: str) -> dict[str, tuple[URL, ...]]:
    """Parse `name=url,name=url` to peer URLs by member name; names may repeat.

    Raises ValueError, also for an item without a URL.
    """
    members: dict[str, set[URL]] = {}
    for item in filter(None, text.split(",")):
        name, _, url = item.partition("=")
        members.setdefault(name.strip(), set()).add(URL.parse(url.strip()))
    return {name: tuple(sorted(urls)) for name, urls in members.items()}


def check_bindable(urls: tuple[URL, ...]) -> None:
    """Refuse host names in listening addresses: only IP addresses and `localhost` are allowed."""
    for url in urls:
        if not url.is_unix and url.host != "localhost" and not is_ip(url.host):
            raise ValueError(f"expected IP in URL for binding ({url})")


def check_reachable(urls: tuple[URL, ...]) -> None:
    """Refuse advertised addresses to which clients cannot connect."""
    for url in urls:
        if not url.is_unix and not url.host:
            raise ValueError(f"unexpected empty host ({url})")


def _unparsable(text: str) -> str:
    """The error text for a URL without a scheme, chosen between the two of Go's parser."""
    head = text.split("/", 1)[0]
    if ":" in head:
        return f"parse {quote(text)}: first path segment in URL cannot contain colon"
    return f"URL scheme must be http, https, unix, or unixs: {text}"


def _host_and_port(text: str, address: str) -> tuple[str, int]:
    """Split `host:port`, `[v6]:port` or `:port`."""
    try:
        return split_host_port(address)
    except MissingPortError:
        raise ValueError(f'URL address does not have the form "host:port": {text}') from None
    except InvalidPortError as error:
        port = quote(f":{error}")
        raise ValueError(f"parse {quote(text)}: invalid port {port} after host") from None
