"""Finds keys of other paths that a prefix matches, as `/tenants/1` does `/tenants/10/plan`."""

from typing import Final

from pykvd.common.etcd.keyrange import is_beside
from pykvd.common.gotext.quoting import quote

NAMED: Final = 10
"""The most neighbours in a message."""


class Neighbours:
    """Counts the keys that a prefix probably matches by mistake, as `app` matches `apple/x`."""

    def __init__(self, prefix: bytes) -> None:
        self._prefix = prefix
        self._names: set[bytes] = set()
        self.count = 0

    def note(self, key: bytes) -> None:
        """Count a key if the prefix ends in the middle of one of its path's segments."""
        if is_beside(key, self._prefix):
            self.count += 1
            if len(self._names) <= NAMED:
                self._names.add(key[: key.find(b"/", len(self._prefix)) + 1] or key)

    def explain(self, option: str) -> str:
        """Return the text which says that a revert of a prefix like `app` also changes `apple/x`.

        `option` is the flag or argument with which the user allows that.
        """
        names = ", ".join(map(quote, sorted(self._names)[:NAMED]))
        if len(self._names) > NAMED:
            names += " and more"
        return (
            f"the revert would change keys of other paths that start with {quote(self._prefix)}: "
            f"{self.count}, in {names}; "
            f"{quote(self._prefix + b'/')} leaves them out, and {option} allows them"
        )
