"""The keys under which new members register at a discovery service, as in etcd 3.6. No I/O.

`/_etcd/registry/TOKEN/_config/size` has the number of members and is written beforehand;
`/_etcd/registry/TOKEN/members/ID` has `name=peer-url,name=peer-url` of a member. The members whose
keys were created first form the cluster.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from typing import NamedTuple

from pykvd.cluster.discovery.errors import DiscoveryError
from pykvd.config.urls import URL, parse_members

_ROOT = "/_etcd/registry"
_SIZE = re.compile(rb"[+-]?[0-9]+")
#: A longer cluster size is refused before it is parsed: no valid size has more digits, and Python's
#: `int` refuses texts of several thousand.
_MAX_DIGITS = 20
_MAX_SIZE = 2**63 - 1
_REUSED = "do not reuse discovery token; generate a new one to bootstrap a cluster"


class Registration(NamedTuple):
    """One member's key at the discovery service; its value `text` is `name=url,name=url`."""

    create_revision: int
    key: str
    text: str

    @property
    def urls(self) -> list[str]:
        """The peer URLs that the member has registered."""
        return [item.partition("=")[2] for item in self.text.split(",")]

    def has_name(self, name: str) -> bool:
        """Return whether the member has registered under this name."""
        return any(item.partition("=")[0].strip() == name for item in self.text.split(","))


def size_key(token: str) -> str:
    """Return the key that holds the number of members for a discovery token."""
    return posixpath.normpath(f"{_ROOT}/{token}/_config/size")


def members_prefix(token: str) -> str:
    """Return the prefix of the keys under which members register for a discovery token."""
    return posixpath.normpath(f"{_ROOT}/{token}/members") + "/"


def member_key(token: str, member_id: int) -> str:
    """Return the key under which one member registers for a discovery token."""
    return f"{members_prefix(token)}{member_id:x}"


def parse_size(token: str, value: bytes | None) -> int:
    """Parse the cluster size from its key's value, None if missing. Raises DiscoveryError."""
    hint = f"put the number of members under the key {size_key(token)} first"
    if value is None:
        raise DiscoveryError("discovery: size key not found", hint)
    readable = len(value) <= _MAX_DIGITS and _SIZE.fullmatch(value)
    if not readable or not 0 < int(value) <= _MAX_SIZE:
        raise DiscoveryError("discovery: size key is bad", hint)
    return int(value)


class Registry:
    """The members that have registered for one discovery token; the first `size` are chosen."""

    def __init__(self, size: int) -> None:
        self.size = size
        self._entries: dict[str, Registration] = {}

    def put(self, key: str, text: str, create_revision: int) -> bool:
        """Record a registration; return False and ignore it if its value is malformed."""
        if "=" not in text:
            return False
        self._entries[key] = Registration(create_revision, key, text)
        return True

    def delete(self, key: str) -> None:
        """Forget the registration under a key that was deleted."""
        self._entries.pop(key, None)

    @property
    def found(self) -> list[Registration]:
        """The registered members that belong to the cluster so far, in order of registration."""
        return sorted(self._entries.values())[: self.size]

    @property
    def complete(self) -> bool:
        """Whether as many members have registered as the cluster's size asks for."""
        return len(self._entries) >= self.size

    def check_place(self, key: str, name: str, text: str) -> None:
        """Raise DiscoveryError unless this member is, or can become, part of the cluster."""
        others = {entry.key: entry for entry in self.found}
        own = others.pop(key, None)
        if own is None and self.complete:
            raise DiscoveryError("discovery: cluster is full", self._way_in(name, text))
        if own is not None and own.text != text:
            raise DiscoveryError("discovery: found duplicate id", _REUSED)
        if any(entry.has_name(name) for entry in others.values()):
            raise DiscoveryError("discovery: found duplicate name", _REUSED)

    def check_unused(self) -> None:
        """Raise DiscoveryError if the token's cluster is complete, and so may have data."""
        if self.complete:
            there = ",".join(url for entry in self.found for url in entry.urls)
            raise DiscoveryError(
                "discovery: the token has been used, but this member has no data",
                "check --data-dir, and mount its volume. If the data are gone, start this member "
                f"with --join={shlex.quote(there)} and without the --discovery flags. For a new "
                "cluster generate a new token",
            )

    def _way_in(self, name: str, text: str) -> str:
        """Return advice for a member that finds the cluster full."""
        there = ",".join(url for entry in self.found for url in entry.urls)
        own = ",".join(Registration(0, "", text).urls)
        return (
            f"the cluster has its {self.size} members. To add this one, start it with "
            f"--join={shlex.quote(there)} and without the --discovery flags; or run "
            f"`pykvctl member add {shlex.quote(name)} --learner --peer-urls={shlex.quote(own)}` on "
            "the cluster and start it with what that prints. For a new cluster generate a new token"
        )

    def members(self) -> dict[str, tuple[URL, ...]]:
        """Return the peer URLs of the complete cluster by member name. Raises DiscoveryError."""
        try:
            members = parse_members(",".join(entry.text for entry in self.found))
        except ValueError:
            raise DiscoveryError("discovery: invalid peer URL", _REUSED) from None
        if len(members) < self.size:
            raise DiscoveryError("discovery: found duplicate name", _REUSED)
        return members
