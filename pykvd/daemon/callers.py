"""Decides whom a daemon admits, and when it ends or hands over. Pure; times are in seconds."""

from collections.abc import Hashable, Iterable
from enum import Enum, auto
from typing import Generic, TypeVar

from pykvd.daemon.changes import differences, is_older, loss, numbers
from pykvd.daemon.protocol import LINGER_S, Hello, Refused, Settings, compatible

T = TypeVar("T", bound=Hashable)


class Arrival(Enum):
    """What a daemon does with a newly connected process, unless it refuses that process."""

    ADMITTED = auto()
    #: The connecting process only waits for this daemon to end, which it notices when its
    #: connection closes.
    AWAITS_END = auto()
    #: The caller needs other settings or code, and must launch a successor of this daemon.
    RESTARTER = auto()
    #: The caller is the successor daemon, and gets this daemon's callers.
    SUCCESSOR = auto()
    #: The connecting process needs the daemon restarted, but another restart is already under way.
    #: So it must connect again afterwards.
    ASKS_AGAIN = auto()


class Callers(Generic[T]):
    """Tracks the processes that use a daemon, and decides when it ends or hands over.

    Invariants: once it is `ending` it admits nobody, and it ends with admitted callers only for a
    `successor`, or when its `proposers` have left.
    """

    def __init__(self, release: str, settings: Settings, now: float) -> None:
        self._release = release
        self._settings = settings
        self._idle_since = now
        #: The `Hello` message of each admitted caller, and of each that waits for the daemon's end.
        self.hellos: dict[T, Hello] = {}
        self.admitted: set[T] = set()
        #: The client processes that asked for the new settings or release with which this daemon is
        #: starting. None once the server is ready, or if neither has changed.
        self.proposers: set[T] | None = None
        #: The one caller that may start a successor of this daemon, if any.
        self.restarter: T | None = None
        self.successor: T | None = None
        self.has_lost_code = False
        self.ending = False

    @property
    def has_older(self) -> bool:
        """Whether an application of an older pykvd release is connected to this daemon.

        Such an application may start the next server.
        """
        admitted = (self.hellos[each] for each in self.admitted)
        return any(
            each.role == "application" and is_older(each.release, self._release)
            for each in admitted
        )

    def adopt(self, caller: T, hello: Hello) -> Arrival:
        """Register a caller, without checking the settings and release that it asks for."""
        self.hellos[caller] = hello
        if self.ending or hello.role == "observer":
            return Arrival.AWAITS_END
        self.admitted.add(caller)
        return Arrival.ADMITTED

    def arrive(self, caller: T, hello: Hello) -> Arrival | Refused:
        """Decide whether a new caller is admitted, refused, or must restart the daemon."""
        takes_any = hello.step == "return" or (
            hello.role == "tool" and not self._differences(hello)
        )
        if self.ending or hello.role == "observer" or takes_any:
            return self.adopt(caller, hello)
        if not self.admitted:
            is_other_code = self.has_lost_code or hello.release != self._release
            self.ending = is_other_code or bool(self._differences(hello))
            return self._admit(caller, hello)
        if reason := self._refusal(hello):
            return Refused(reason, self._release)
        return self._arrive_beside_others(caller, hello)

    def _arrive_beside_others(self, caller: T, hello: Hello) -> Arrival:
        if hello.step == "take over":
            self.successor = caller
            self.ending = True
            return Arrival.SUCCESSOR
        if not self._needs_restart(hello):
            return self._admit(caller, hello)
        if self.restarter is None and self.proposers is None:
            self.restarter = caller
            return Arrival.RESTARTER
        return Arrival.ASKS_AGAIN

    def _admit(self, caller: T, hello: Hello) -> Arrival:
        asks_for_it = (hello.release, hello.settings) == (self._release, self._settings)
        if self.proposers is not None and asks_for_it:
            self.proposers.add(caller)
        return self.adopt(caller, hello)

    def _differences(self, hello: Hello) -> list[str]:
        return [] if hello.settings is None else differences(self._settings, hello.settings)

    def suits(self, hello: Hello) -> bool:
        """Whether a client's release and settings let it use this daemon without a restart.

        This matters for a client that cannot start a successor.
        """
        return compatible(hello.release, self._release) and not self._differences(hello)

    def _needs_restart(self, hello: Hello) -> bool:
        theirs = numbers(hello.release)
        ours = numbers(self._release)
        if theirs < ours or self._settings.get("leave_on_stop"):
            return False
        return theirs > ours or self.has_lost_code or bool(self._differences(hello))

    def _refusal(self, hello: Hello) -> str:
        wanted = self._settings if hello.settings is None else hello.settings
        is_behind = numbers(hello.release) < numbers(self._release)
        if names := self._differences(hello):
            conflict = f"another Config, which differs in {', '.join(names)}"
        elif not (is_behind or compatible(hello.release, self._release)):
            conflict = f"pykvd {self._release}, and this is {hello.release}"
        else:
            return ""
        if is_behind:
            reason = (lost := loss(wanted, self._settings)) and f"to use it would {lost}"
        elif lost := loss(self._settings, wanted):
            reason = f"this one would {lost}"
        elif self._settings.get("leave_on_stop"):
            reason = "a restart would leave the cluster (leave_on_stop)"
        else:
            return ""
        processes = listed(self.hellos[each].process for each in self.admitted)
        return reason and f"it is in use with {conflict}; {reason}: first close it in {processes}"

    def leave(self, caller: T, now: float) -> None:
        """Forget a caller whose connection has ended."""
        self.hellos.pop(caller, None)
        if caller == self.restarter:
            self.restarter = None
        if caller in self.admitted:
            self.admitted.remove(caller)
            self._idle_since = now

    def tick(self, now: float) -> None:
        """End a daemon without callers: after a while, or at once if someone waits for its end."""
        if not self.admitted:
            if self.hellos or now >= self._idle_since + LINGER_S:
                self.ending = True
        elif self.proposers is not None and self.proposers.isdisjoint(self.admitted):
            # All clients that asked for the new settings have left before the server was ready. End
            # this daemon, so that the remaining clients start one with the old settings.
            self.ending = True


def listed(processes: Iterable[str]) -> str:
    """Join the descriptions of processes for a message, naming each once."""
    return ", ".join(sorted({each or "an unknown process" for each in processes}))
