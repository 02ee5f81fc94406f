"""Keeps the daemon's change table open exactly while clients may serve reads from a cache."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pykvd.store.change_table import CLOSED

if TYPE_CHECKING:
    from pykvd.cluster.node.local_member import LocalMember
    from pykvd.store.apply.applier import Applier
    from pykvd.store.change_table import TableWriter


class TableKeeper:
    """Allows or forbids reads from local clients' caches as auth and the membership change.

    It serves one run of the member, and acts before the response to the call that caused a change.
    """

    def __init__(self, table: TableWriter, local: LocalMember, applier: Applier) -> None:
        self._table = table
        self._local = local
        self._store = applier.store
        self._auth = applier.auth
        self._is_open = False

    def start(self) -> None:
        """Begin to track whether clients may use their caches; call it once the member serves."""
        self._auth.listeners.append(self._follow)
        self._local.changed = self._follow
        self._follow()

    def stop(self) -> None:
        """Forbid reads from clients' caches for good, because the store may now be replaced."""
        self._table.is_retired = True
        self._close()

    def _follow(self) -> None:
        if self._table.is_retired or not (self._local.alone and self._local.is_leader):
            self.stop()
        elif self._auth.enabled:
            self._close()
        elif not self._is_open:
            self._is_open = True
            self._store.set_hook(self._table.mark, on=True)
            self._table.fill(self._store.newest)

    def _close(self) -> None:
        if self._is_open:
            self._is_open = False
            self._store.set_hook(self._table.mark, on=False)
            self._table.fill(CLOSED)
