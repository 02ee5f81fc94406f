"""Response headers, encoded once and shared."""

from pykvd.common.etcd.protowire import (
    HEADER_CLUSTER_ID,
    HEADER_MEMBER_ID,
    HEADER_RAFT_TERM,
    HEADER_REVISION,
    RESPONSE_HEADER,
    varint,
)


class HeaderEncoder:
    """Encodes the `ResponseHeader` field that begins every response, and caches the last result."""

    def __init__(self, cluster_id: int, member_id: int) -> None:
        self._identity = (
            HEADER_CLUSTER_ID + varint(cluster_id) + HEADER_MEMBER_ID + varint(member_id)
        )
        self._term = b""
        self._revision = -1
        self._last = b""
        # The encoded header up to the revision. These bytes include the header's length, so they
        # change when the revision's varint gets longer.
        self._head = b""
        self._width = -1
        self.term = 0

    def set_term(self, term: int) -> None:
        """Use a new raft term from now on."""
        self.term = term
        self._term = HEADER_RAFT_TERM + varint(term) if term else b""
        self._revision = self._width = -1

    def at(self, revision: int) -> bytes:
        """Return the encoded response header for a store revision; revision 0 is left out."""
        if revision != self._revision:
            self._revision = revision
            text = varint(revision) if revision else b""
            if len(text) != self._width:
                self._fit(len(text))
            self._last = self._head + text + self._term
        return self._last

    def _fit(self, width: int) -> None:
        self._width = width
        before = self._identity + (HEADER_REVISION if width else b"")
        self._head = RESPONSE_HEADER + varint(len(before) + width + len(self._term)) + before
