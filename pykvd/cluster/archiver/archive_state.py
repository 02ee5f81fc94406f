"""The archiver's status, and the pauses between its retries."""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from pykvd.common.etcd.errors import RpcError
from pykvd.common.logs import get_logger

if TYPE_CHECKING:
    from pykvd.store.archive.notices import Notice

#: The first pause after a failure, in seconds; it doubles with each further failure.
PAUSE_S = 1.0
PAUSE_MAX_S = 60.0

_log = get_logger("backup")


@dataclass
class ArchiveState:
    """The archiver's status. Times are those of `clock`, which is monotonic seconds."""

    clock: Callable[[], float]
    time_ns: Callable[[], int]
    """Returns the wall-clock time in nanoseconds."""
    allowed_age: float
    """How old the newest restorable moment may be, in seconds, by the --backup flags."""
    archives: bool = False
    """Whether this member archives."""
    last_snapshot: float | None = None
    archived_until: float | None = None
    """All changes up to this time were written."""
    restorable_until: float | None = None
    """The newest moment that can be restored."""
    lacks_key: bool = False
    """Whether an older object cannot be decrypted with any of the keys."""
    behind: "Notice | None" = None
    """The warning that the store has started empty or behind its archive."""
    kept: "Notice | None" = None
    """The warning that related timelines are not pruned."""
    pruning_held: "Notice | None" = None
    """The warning that expired backups stay, because no later snapshot has passed a check."""
    bytes: int = 0
    objects: int = 0
    failures: int = 0
    troubles: list["Trouble"] = field(default_factory=list)

    @property
    def error(self) -> str:
        """The reasons why the archive is behind the cluster; empty if it is up to date."""
        return "; ".join(dict.fromkeys(each.text for each in self.troubles if each.text))

    @property
    def snapshot_age(self) -> float:
        """Seconds since the last snapshot."""
        return self._age(self.last_snapshot)

    @property
    def lag(self) -> float:
        """Seconds since the last moment up to which all changes are archived."""
        return self._age(self.archived_until)

    @property
    def restorable_age(self) -> float:
        """Seconds since the newest moment that can be restored."""
        return self._age(self.restorable_until)

    def _age(self, moment: float | None) -> float:
        """Return the seconds since a moment; an unknown moment counts as the year 1970."""
        return self.time_ns() / 1e9 if moment is None else self.clock() - moment

    def leads(self) -> None:
        """Note that this member has begun to write the archive, and clear earlier errors."""
        if not self.archives:
            self.archives = True
            self._forget()

    def follows(self) -> None:
        """Note that another member writes the archive now, and clear this member's status."""
        if self.archives:
            self.archives = False
            self.last_snapshot = self.archived_until = self.restorable_until = None
            self.behind = self.kept = self.pruning_held = None
            self._forget()

    def _forget(self) -> None:
        for each in self.troubles:
            each.end()


class Trouble:
    """One kind of problem with the archive; while it lasts, `ArchiveState.error` shows it."""

    def __init__(self, state: ArchiveState) -> None:
        self.failing = False
        self.text = ""
        state.troubles.append(self)

    def begin(self, text: str) -> bool:
        """Record that the problem is present; return whether it has just begun."""
        is_new = not self.failing
        self.failing = True
        self.text = text
        return is_new

    def end(self) -> bool:
        """Record that the problem is gone; return whether it was present until now."""
        is_new = self.failing
        self.failing = False
        self.text = ""
        return is_new


class ArchiveAttempts(Trouble):
    """Spaces the retries of failing work, and logs the first failure and the recovery."""

    def __init__(self, verb: str, doing: str, state: ArchiveState) -> None:
        """Set up the retries of one kind of archive work, which log lines name in two forms.

        `verb` is a text such as `archive changes`, and `doing` one such as `archiving changes`.
        """
        super().__init__(state)
        self._verb = verb
        self._doing = doing
        self._state = state
        self._pause = 0.0
        self._next = 0.0

    @property
    def is_due(self) -> bool:
        """Whether the work may be tried now: it is not failing, or the retry pause is over."""
        return not self.failing or self._state.clock() >= self._next

    def failed(self, error: Exception) -> None:
        """Record a failure, and back off before the next attempt."""
        text = error.message if isinstance(error, RpcError) else str(error) or repr(error)
        self._pause = min(2 * self._pause, PAUSE_MAX_S) if self.failing else PAUSE_S
        if self.begin(text):
            _log.warn(f"failed to {self._verb}; trying again", error=text)
        self._next = self._state.clock() + self._pause
        self._state.failures += 1

    def hurry(self) -> None:
        """Allow the next retry at once, because the cause of the failure may be gone."""
        self._next = 0.0

    def succeeded(self) -> None:
        """Record that the work has succeeded, and log the recovery if it was failing."""
        if self.end():
            _log.info(f"{self._doing} works again")
