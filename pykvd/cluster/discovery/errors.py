"""Errors of finding the other members."""

from __future__ import annotations


class DiscoveryError(Exception):
    """The text is etcd's, if etcd has one; `hint` is advice to the operator, or empty."""

    def __init__(self, text: str, hint: str = "") -> None:
        super().__init__(text)
        self.hint = hint


class FullError(DiscoveryError):
    """The cluster of a token is full; its members have these peer URLs."""

    def __init__(self, peer_urls: list[str]) -> None:
        super().__init__("discovery: cluster is full")
        self.peer_urls = peer_urls
