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
    """The wall clock."""
    allowed_age: float
    """The age of the newest restorable moment that the options ask for."""
    archives: bool = False
    """Whether this member archives."""
    last_snapshot: float | None = None
    archived_until: float | None = None
    """All changes up to this time were written."""
    restorable_until: float | None = None
    """The newest moment that can be restored."""
    lacks_key: bool = False
    """Whether no key fits an older object."""
    behind: "Notice | None" = None
    """That the store has started empty or behind its archive."""
    kept: "Notice | None" = None
    """That related timelines are not pruned."""
    bytes: int = 0
    objects: int = 0
    failures: int = 0
    troubles: list["Trouble"] = field(default_factory=list)

    @property
    def error(self) -> str:
        """Why the archive is behind; empty if it is not."""
        return "; ".join(dict.fromkeys(each.text for each in self.troubles if each.text))

    @property
    def snapshot_age(self) -> float:
        """Seconds since the last snapshot."""
        return self._age(self.last_snapshot)

    @property
    def lag(self) -> float:
        """Seconds since everything was written."""
        return self._age(self.archived_until)

    @property
    def restorable_age(self) -> float:
        """Seconds since the newest moment that can be restored."""
        return self._age(self.restorable_until)

    def _age(self, moment: float | None) -> float:
        """Seconds since a moment. What is not known to be in the archive is as old as 1970."""
        return self.time_ns() / 1e9 if moment is None else self.clock() - moment

    def leads(self) -> None:
        """Note that this member archives."""
        if not self.archives:
            self.archives = True
            self._forget()

    def follows(self) -> None:
        """Note that another member archives."""
        if self.archives:
            self.archives = False
            self.last_snapshot = self.archived_until = self.restorable_until = None
            self.behind = self.kept = None
            self._forget()

    def _forget(self) -> None:
        for each in self.troubles:
            each.end()


class Trouble:
    """Something that can be wrong with the archive; the state shows its text while it is."""

    def __init__(self, state: ArchiveState) -> None:
        self.failing = False
        self.text = ""
        state.troubles.append(self)

    def begin(self, text: str) -> bool:
        """Note that it is wrong; returns whether that is new."""
        is_new = not self.failing
        self.failing = True
        self.text = text
        return is_new

    def end(self) -> bool:
        """Note that it is right; returns whether that is new."""
        is_new = self.failing
        self.failing = False
        self.text = ""
        return is_new


class Attempts(Trouble):
    """Spaces the retries of failing work, and logs the first failure and the recovery."""

    def __init__(self, verb: str, doing: str, state: ArchiveState) -> None:
        """Take the work's name in two forms, such as `archive changes` and `archiving changes`."""
        super().__init__(state)
        self._verb = verb
        self._doing = doing
        self._state = state
        self._pause = 0.0
        self._next = 0.0

    @property
    def is_due(self) -> bool:
        """Whether to try again."""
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
        """End the pause: the cause may be gone."""
        self._next = 0.0

    def succeeded(self) -> None:
        """Forget earlier failures."""
        if self.end():
            _log.info(f"{self._doing} works again")
