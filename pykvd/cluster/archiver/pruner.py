"""Removes the backups that the leader's retention does not keep.

A leader that continues a timeline may be a clone. So it prunes only once the original has had time
to notice what it wrote. If it stops before that, a link passes the wait on to the next leader.
The same holds for a leader that absorbs a timeline, because it may be a rehearsal.

Old backups go only if the `Judge` has no objection to the snapshot that takes their place.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import pairwise
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from pykvd.cluster.archiver.parts import Parts
from pykvd.cluster.archiver.schedule import CHECK_MAX_S
from pykvd.common.logs import get_logger
from pykvd.config.backup import Keep
from pykvd.store.archive import FullError, StoreError, notices
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.judge import Judge, ReadEndedError, SnapshotReads
from pykvd.store.archive.links import Link, LinkKind
from pykvd.store.archive.names import Name, Timeline
from pykvd.store.archive.retention import to_remove_by_store
from pykvd.store.archive.spent_links import remove_spent_links
from pykvd.store.archive.timeline import RestorableTimeline

if TYPE_CHECKING:
    from pykvd.config import Config

#: A running store notices within this many of its periodic checks that another store has written to
#: its archive. Deleting old backups waits that long, so that such a store can show that it still
#: runs.
RESPONSE_CHECKS = 2
#: While uploads fail, old backups go on expiring for this many intervals between snapshots. That
#: may make room in a store that does not say that it is full, and leaves the rest otherwise.
REFUSED_INTERVALS = 2
#: A stop may end the read of a snapshot that is larger than this.
STOP_READ_BYTES = 8 << 20
_NS = 10**9

_log = get_logger("backup")


def is_postponement(link: Link) -> bool:
    """Return whether an archived `Link` record only says that deleting old backups was put off."""
    return link.kind is LinkKind.PRUNING_POSTPONED


def _longest_silence_s(timeline: RestorableTimeline) -> float:
    """Return how long a timeline's store may run without writing to the archive.

    A running store shows itself by a check or a snapshot; its settings may differ from ours.
    """
    pairs = pairwise(each.name.until for each in timeline.snapshots)
    every_s = max((abs(later - each) / _NS for each, later in pairs), default=inf)
    return RESPONSE_CHECKS * min(every_s, CHECK_MAX_S)


class _Outcome(NamedTuple):
    """The numbers of objects that a pruning tried to remove, and has removed."""

    tried: int = 0
    removed: int = 0
    objection: str = ""
    """Why further objects stay although they have expired; empty if none does."""


class Pruner:
    """Decides when the leader may remove old backups, and removes them.

    `check_s` is the time between two checks of the archive.
    """

    def __init__(
        self, parts: Parts, config: "Config", check_s: float, reads: SnapshotReads
    ) -> None:
        _, self._archive, _, self._state, self._run, _ = parts
        self._config = config
        self._reads = reads
        #: Whether the last upload failed because the directory or bucket is full.
        self._is_full = False
        self._response_s = RESPONSE_CHECKS * check_s
        self._refused_s = REFUSED_INTERVALS * config.backup_every
        self.start_over(is_new_timeline=False)

    def start_over(
        self, *, is_new_timeline: bool, absorbed: RestorableTimeline | None = None
    ) -> None:
        """Restart the delay before old backups are pruned, when a writer takes up a timeline."""
        self._wait_s = max(self._response_s, _longest_silence_s(absorbed) if absorbed else 0)
        #: Whether this leader has uploaded a snapshot, which would make a clone that writes into
        #: the same archive timeline notice this leader. True from the start for a new timeline,
        #: which no clone can share.
        self._is_announced = is_new_timeline
        #: The monotonic times from which pruning is allowed, and at which it is next due.
        self._allowed_from = 0.0 if is_new_timeline else inf
        self._due = inf
        #: The wall-clock time since which this leader or an earlier one has waited to prune.
        self._waiting_since_ns: int | None = None
        #: Whether an earlier leader has put off the pruning that waits or is running.
        self._is_resumed = False
        #: Whether a pruning has found expired backups, and has neither removed them nor failed.
        self._is_unfinished = False
        #: The archive's records of postponed pruning that this leader has removed, and those that
        #: it could not remove.
        self._removed: set[Link] = set()
        self._locked: set[Link] = set()

    def want(self, failure: Exception | None = None) -> None:
        """Schedule the deletion of old backups, after a snapshot or an upload's `failure`."""
        has_written = failure is None
        self._is_full = isinstance(failure, FullError)
        if self._allowed_from == inf or (has_written and not self._is_announced):
            self._allowed_from = self._state.clock() + self._wait_s
        if has_written:
            self._is_announced = True
        if not self.is_due:
            self._due = self._allowed_from
        self._waiting_since_ns = self._waiting_since_ns or self._state.time_ns()

    @property
    def is_due(self) -> bool:
        """Whether old backups should be deleted now: any clone has had time to show itself."""
        return self._state.clock() >= self._due

    def end_long_reads(self, *, uploads_fail: bool) -> None:
        """At a stop, leave the read of a large snapshot to the next start.

        That happens only once, or a server that always runs briefly would never prune. Nor does it
        happen at a full archive: backups need the room, and no note would reach the next start.
        """
        # Not every object store names its limit in a way that we know.
        may_be_full = self._is_full or (uploads_fail and not self._is_announced)
        if not (self._is_resumed or may_be_full):
            self._reads.end_reads(above_bytes=STOP_READ_BYTES)

    def warn_if_unfinished(self) -> None:
        """At a stop whose time has ended, warn of a pruning that still waits for a read."""
        if not self._is_unfinished:
            return
        damaged = ", ".join(map(str, self._reads.damaged()))
        _log.warn(
            "could not remove old backups before the stop",
            **({"damaged": damaged} if damaged else {}),
            advice="if that happens again, run `pykvctl backup prune`",
        )

    async def postpone(self, timeline: Timeline) -> bool:
        """Record in the archive since when pruning has waited, so the next leader waits less.

        Returns False if the object store takes no write and may be full.
        """
        # Write no further record of postponed pruning while an earlier record cannot be deleted:
        # the earlier record suffices, and new ones would pile up.
        if self._waiting_since_ns and not self._locked:
            link = Link(
                LinkKind.PRUNING_POSTPONED, 0, timeline.number, (0, 0), self._waiting_since_ns
            )
            try:
                await self._run(partial(self._archive.write_link, link, timeline))
            except StoreError:
                return self._is_announced
        return True

    async def resume(self, links: set[Link], timeline: Timeline) -> None:
        """Count the time that an earlier leader already waited towards the delay before pruning.

        The link is removed, so that no clone finds it while this store runs.
        """
        untried = filter(is_postponement, links - self._removed - self._locked)
        own = sorted(each for each in untried if each.later == timeline.number)
        if not own:
            return
        removed: list[Link] = []
        # Ignore a failure to remove the records of postponed pruning: no old backup could be
        # removed then either.
        with suppress(StoreError):
            removed = await self._run(partial(self._archive.remove_links, own, timeline))
        self._removed.update(removed)
        self._locked.update({*own} - self._removed)
        if removed:
            self._has_waited_since(removed[0].time_ns)

    def _has_waited_since(self, time_ns: int) -> None:
        now_ns = self._state.time_ns()
        self._is_resumed = True
        self._waiting_since_ns = min(time_ns, self._waiting_since_ns or now_ns)
        if now_ns - time_ns >= self._response_s * _NS:
            self._due = self._state.clock()

    async def prune(
        self,
        listing: Callable[[], Awaitable[tuple[Catalog | None, float]]],
        base: Name,
        base_age_s: float,
    ) -> int:
        """Delete the archived objects that are beyond the retention, and return their number.

        `listing` also gives the catalog's age in seconds. `base` is the store's newest snapshot.
        """
        self._due = inf
        wanted_since_ns = self._waiting_since_ns
        self._waiting_since_ns = None
        if not self._is_full:
            base_age_s = min(base_age_s, self._refused_s)
        work = partial(self._remove, base, int(base_age_s * _NS), self._state.time_ns())
        try:
            catalog, catalog_age_s = await listing()
            if catalog is None:
                return 0
            outcome: _Outcome = await self._run(partial(work, catalog, catalog_age_s))
        except ReadEndedError:
            self._waiting_since_ns = wanted_since_ns
            return 0
        # Pruning is tried again after the next snapshot.
        except Exception as error:  # noqa: BLE001
            self._is_unfinished = False
            if not any(each.failing for each in self._state.troubles):
                _log.warn("failed to remove old backups", error=str(error))
            return 0
        finally:
            self._is_resumed = False
        if outcome.removed:
            # Try again to remove the records of postponed pruning that the object store had locked:
            # their locks may have expired too.
            self._locked.clear()
        if outcome.tried:
            locked = outcome.tried - outcome.removed
            _log.info("removed old backups", objects=outcome.removed, locked=locked)
        self._report(outcome.objection)
        return outcome.removed

    def _report(self, objection: str) -> None:
        """Tell the log and the doctor why pruning is held back, or that it no longer is."""
        notice = notices.of_held_pruning(objection) if objection else None
        if notice and not self._state.pruning_held:
            _log.warn(notice.text, advice=notice.advice)
        elif self._state.pruning_held and not notice:
            _log.info("pruning is no longer held back")
        self._state.pruning_held = notice

    def _remove(
        self, base: Name, age_ns: int, now_ns: int, catalog: Catalog, catalog_age_s: float
    ) -> _Outcome:
        timeline = catalog.timeline(base.timeline)
        if timeline is None or not timeline.snapshots:
            return _Outcome()
        waited_ns = age_ns if timeline.snapshots[-1].name == base else 0
        expired = partial(
            to_remove_by_store,
            catalog.succession,
            timeline,
            Keep.parse(self._config.backup_keep),
            now_ns,
            response_ns=int((self._response_s + catalog_age_s) * _NS),
            every_ns=int(self._config.backup_every * _NS),
            waited_ns=waited_ns,
        )
        self._reads.forget_removed(catalog, base)
        judge = Judge(self._reads, catalog, timeline.id)
        due = expired()
        self._is_unfinished = bool(due)
        old = expired(is_sound=judge.is_sound) if due else []
        refused_ns = int(self._refused_s * _NS)
        # Only a whole read lets a full bucket shrink to its last snapshot.
        if judge.denial and self._archive.is_remote and waited_ns > refused_ns:
            due = expired(waited_ns=refused_ns)
            old = expired(waited_ns=refused_ns, is_sound=judge.is_sound)
        removed = self._archive.remove(old)
        self._is_unfinished = False
        remove_spent_links(self._archive, catalog, timeline)
        return _Outcome(len(old), len(removed), judge.objection if len(old) < len(due) else "")
