"""The errors that end a new member's search for the other members of its cluster."""

from __future__ import annotations


class DiscoveryError(Exception):
    """Raised when a new member cannot find its cluster; `hint` is advice to the operator.

    The text is etcd's, if etcd has one. The hint may be empty.
    """

    def __init__(self, text: str, hint: str = "") -> None:
        super().__init__(text)
        self.hint = hint


class FullError(DiscoveryError):
    """Raised when all members for a discovery token have registered; has their peer URLs."""

    def __init__(self, peer_urls: list[str]) -> None:
        super().__init__("discovery: cluster is full")
        self.peer_urls = peer_urls
