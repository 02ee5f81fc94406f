"""Decides when `follow` runs its command. Pure: the caller gives the times, in seconds."""

from math import inf

#: Changes that never stop put a run off by at most this many times the quiet time.
PATIENCE = 10
FIRST_PAUSE_S = 1
LONGEST_PAUSE_S = 60


class Settling:
    """The time of the next run: once the changes have settled, or after a failure's pause."""

    def __init__(self, quiet_s: float, now: float) -> None:
        """Let the first run wait too, because it may meet an import that is under way."""
        self._quiet_s = quiet_s
        #: When the next run may begin; infinity while nothing calls for one.
        self.due = inf
        #: How far further changes may put that run off; infinity if no change waits for a run.
        self._latest = inf
        self._pause_s = 0
        self.changed(now)

    def changed(self, now: float) -> None:
        """Note a change of the keys, which also ends the pause after a failure."""
        self._latest = min(self._latest, now + PATIENCE * self._quiet_s)
        self.due = min(now + self._quiet_s, self._latest)

    def begin(self) -> None:
        """Note that a run is about to read the keys, and so covers all changes so far."""
        self.due = self._latest = inf

    def succeeded(self) -> None:
        """Make the pause after the next failure short again."""
        self._pause_s = 0

    def failed(self, now: float) -> float:
        """Plan the repetition of a failed run, and return the seconds until then."""
        self._pause_s = min(2 * self._pause_s or FIRST_PAUSE_S, LONGEST_PAUSE_S)
        if self.due == inf:
            self.due = now + self._pause_s
        return max(0.0, self.due - now)
