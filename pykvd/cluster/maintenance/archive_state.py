"""The archiver's status, and the pauses between its retries."""

from collections.abc import Callable
from dataclasses import dataclass, field

from pykvd.common.errors import RpcError
from pykvd.common.logs import get_logger

#: The first pause after a failure, in seconds; it doubles with each further failure.
PAUSE_S = 1.0
PAUSE_MAX_S = 60.0

_log = get_logger("backup")


@dataclass
class ArchiveState:
    """The archiver's status. Times are those of `clock`, which is monotonic seconds."""

    clock: Callable[[], float]
    allowed_age: float
    """The age of the newest restorable moment that the options ask for."""
    since: float | None = None
    """When this member began to archive; None if another member archives."""
    last_snapshot: float | None = None
    archived_until: float | None = None
    """All changes up to this time were written."""
    restorable_until: float | None = None
    """The newest moment that can be restored."""
    bytes: int = 0
    objects: int = 0
    failures: int = 0
    errors: dict[str, str] = field(default_factory=dict)
    """Current errors, by the work that fails."""

    @property
    def archives(self) -> bool:
        """Whether this member archives."""
        return self.since is not None

    @property
    def error(self) -> str:
        """Why the archive is behind; empty if it is not."""
        return "; ".join(dict.fromkeys(self.errors.values()))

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
        """Seconds since a moment; if that is unknown, since this member began to archive."""
        return self.clock() - (moment if moment is not None else self.since or 0.0)

    def leads(self) -> None:
        """Note that this member archives."""
        if self.since is None:
            self.since = self.clock()
            self.errors.clear()

    def follows(self) -> None:
        """Note that another member archives."""
        if self.since is not None:
            self.since = self.last_snapshot = self.archived_until = self.restorable_until = None
            self.errors.clear()


class Attempts:
    """Spaces the retries of failing work, and logs the first failure and the recovery."""

    def __init__(self, verb: str, doing: str, state: ArchiveState) -> None:
        """Take the work's name in two forms, such as `archive changes` and `archiving changes`."""
        self._verb, self._doing, self._state = verb, doing, state
        self._pause = 0.0
        self._next = 0.0

    @property
    def is_due(self) -> bool:
        """Whether to try again."""
        return not self.failing or self._state.clock() >= self._next

    @property
    def failing(self) -> bool:
        """Whether the last attempt failed."""
        return self._verb in self._state.errors

    def failed(self, error: Exception) -> None:
        """Record a failure, and back off before the next attempt."""
        text = error.message if isinstance(error, RpcError) else str(error) or repr(error)
        if not self.failing:
            _log.warn(f"failed to {self._verb}; trying again", error=text)
        self._pause = min(2 * self._pause, PAUSE_MAX_S) if self.failing else PAUSE_S
        self._next = self._state.clock() + self._pause
        self._state.failures += 1
        self._state.errors[self._verb] = text

    def hurry(self) -> None:
        """End the pause: the cause may be gone."""
        self._next = 0.0

    def succeeded(self) -> None:
        """Forget earlier failures."""
        if self._state.errors.pop(self._verb, None):
            _log.info(f"{self._doing} works again")
