"""Removes the backups that the leader's retention does not keep."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from pykvd.cluster.archiver.parts import Parts
from pykvd.common.logs import get_logger
from pykvd.config.backup import Keep
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.names import Name
from pykvd.store.archive.retention import to_remove_by_store

if TYPE_CHECKING:
    from pykvd.config import Config

#: Checks within which a store that still runs answers an object or a link of another.
ANSWER_CHECKS = 2
_NS = 10**9

_log = get_logger("backup")


class Pruner:
    """Says when pruning is due, and does it. `check_s` is the time between two checks."""

    def __init__(self, parts: Parts, config: "Config", check_s: float) -> None:
        _, self._archive, _, self._state, self._run = parts
        self._config, self._answer_s = config, ANSWER_CHECKS * check_s
        self.is_wanted = False
        #: The monotonic time from which it is allowed; None until it is first wanted.
        self._allowed_from: float | None = None

    def start_over(self, *, is_new_history: bool) -> None:
        """Note that a writer has joined a history, or begun one."""
        self.is_wanted, self._allowed_from = False, 0.0 if is_new_history else None

    def want(self) -> None:
        """Note that a snapshot was written, or that a write has failed."""
        self.is_wanted = True
        if self._allowed_from is None:
            # This may be a copy, and the original learns of it only by what it has just written.
            self._allowed_from = self._state.clock() + self._answer_s

    @property
    def is_due(self) -> bool:
        """Whether it is wanted and allowed."""
        return self.is_wanted and self._state.clock() >= (self._allowed_from or 0)

    async def prune(
        self, listing: Callable[[], Awaitable[Catalog | None]], base: Name, base_age_s: float
    ) -> int:
        """Prune what `listing` gives, if anything; returns the number of removed objects.

        `base` is the store's newest snapshot.
        """
        self.is_wanted = False
        work = partial(self._remove, base, int(base_age_s * _NS), self._state.time_ns())
        try:
            catalog = await listing()
            expired, removed = await self._run(partial(work, catalog)) if catalog else (0, 0)
        except Exception as error:  # noqa: BLE001 - it is tried again after the next snapshot
            if not any(each.failing for each in self._state.troubles):
                _log.warn("failed to remove old backups", error=str(error))
            return 0
        if expired:
            _log.info("removed old backups", objects=removed, locked=expired - removed)
        return removed

    def _remove(self, base: Name, age_ns: int, now_ns: int, catalog: Catalog) -> tuple[int, int]:
        history = catalog.history(base.history)
        if history is None or not history.snapshots:
            return 0, 0
        old = to_remove_by_store(
            catalog.succession,
            history,
            Keep.parse(self._config.backup_keep),
            now_ns,
            answer_ns=int(self._answer_s * _NS),
            every_ns=int(self._config.backup_every * _NS),
            waited_ns=age_ns if history.snapshots[-1].name == base else 0,
        )
        return len(old), len(self._archive.remove(old))
