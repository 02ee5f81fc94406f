"""Checks that the store which confirms a watch still has the history that the client has seen.

A member that confirms a watch below a revision which the client has seen either lags, or its store
was rolled back. The watch is then *in doubt*, until a linearizable read tells which. No I/O.
"""

from __future__ import annotations

from pykvd.client.errors import StoreRolledBack


class Epoch:
    """A period in which the store was not rolled back, with the highest revision seen in it."""

    def __init__(self, revision: int = 0) -> None:
        self.revision = revision
        """The highest revision in any response of this epoch."""

    def note(self, revision: int) -> None:
        """Record the revision of a response."""
        if revision > self.revision:
            self.revision = revision


class SeenRevisions:
    """The highest revisions that one client has seen, before and since the last rollback."""

    def __init__(self) -> None:
        self.epoch = Epoch()
        self.lost = 0
        """The highest revision of the earlier epochs."""

    def roll_back(self, epoch: Epoch, actual: int) -> None:
        """Record a rollback: a linearizable read gave a revision below one seen before.

        `epoch` is the period in which that higher revision was seen.
        """
        if epoch is self.epoch:
            self.lost = max(self.lost, epoch.revision)
            self.epoch = Epoch(actual)


class Continuity:
    """Tracks whether one watch may have been affected by a rollback of the store.

    A `position` is the revision after which the watch continues.
    """

    def __init__(self, seen: SeenRevisions) -> None:
        self._seen = seen
        self.epoch = seen.epoch
        self._is_established = False
        """Whether the store of `epoch` is known to have served the watch."""
        self.expected = self.epoch.revision
        """A revision that the store had before the watch was requested."""
        self.in_doubt = False

    def requested(self, position: int) -> None:
        """Record a request to start or resume the watch."""
        if not self._is_established:
            self.epoch = self._seen.epoch
        self.expected = max(self.epoch.revision, position if position <= self._seen.lost else 0)

    def confirmed(self, revision: int) -> None:
        """Record the revision at which a member has confirmed the watch."""
        if revision < self.expected or self.epoch is not self._seen.epoch:
            self.in_doubt = True
        if not self.in_doubt:
            self._is_established = True

    def resolve(self, position: int, actual: int) -> StoreRolledBack | None:
        """Decide from the store's `actual` revision whether a rollback has hit this watch.

        Returns the error that ends the watch if the store was rolled back. A position that no epoch
        has reached is in the future, and the watch goes on waiting for it.
        """
        seen = self._seen
        earlier = self.epoch
        has_outlived_epoch = self._is_established and earlier is not seen.epoch
        self.epoch = seen.epoch
        self._is_established = True
        self.in_doubt = False
        self.expected = min(self.expected, actual)
        if has_outlived_epoch and position <= earlier.revision:
            return _rolled_back(earlier.revision, actual)
        return _rolled_back(seen.lost, actual) if actual < position <= seen.lost else None


def _rolled_back(before: int, actual: int) -> StoreRolledBack:
    error = StoreRolledBack(
        f"the store went back from revision {before}, and is now at {actual}: it was restored or "
        "has lost its data; read the keys again, and start a new watch"
    )
    error.compact_revision = actual
    return error
