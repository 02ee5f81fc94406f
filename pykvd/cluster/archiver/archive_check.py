"""Checks that the newest moment of a history can be restored, at a small and bounded cost.

Each check lists the objects from the newest snapshot on, and reads some of them back, in turn.
Of an object that is too large for that it reads the beginning once, and compares the size.
It also tries the keys on one older snapshot, because a new snapshot hides that a key was lost.
"""

from typing import NamedTuple

from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.history import RestorableHistory
from pykvd.store.archive.names import Name
from pykvd.store.archive.objects import Archive, BadObjectError

#: Bytes that are read back for each second between two checks, and in one check at most.
BYTES_PER_SECOND = 512 << 10
BYTES_MAX = 8 << 20
#: Bytes charged for a request, however small its object is.
REQUEST_BYTES = 128 << 10


class Verdict(NamedTuple):
    """The problem, if any; with a problem, also the newest restorable time (0 for none)."""

    problem: str = ""
    until_ns: int = 0
    history: RestorableHistory | None = None
    """What was listed."""


class Inspector:
    """Checks a history, and remembers which objects it has read. Its calls block."""

    def __init__(self, archive: Archive, interval_s: float) -> None:
        self._archive = archive
        self._budget = min(BYTES_MAX, interval_s * BYTES_PER_SECOND)
        self._sizes: dict[Name, int] = {}
        #: When each object was read last, as the number of the check.
        self._read_at: dict[Name, int] = {}
        self._checks = 0
        self._bad: dict[Name, str] = {}
        #: The objects on which the keys are still to be tried; None until they are listed.
        self._untried: list[Name] | None = None

    def start_over(self) -> None:
        """Note that other members, with their own keys, may have written since the last check."""
        self._untried = None

    def find_unreadable(self, base: Name) -> Name | None:
        """An object of this cluster that no key fits, while it is there. Raises StoreError."""
        if (untried := self._untried) is None:
            catalog = self._archive.catalog()
            own = catalog.history(base.history)
            lineage = catalog.lineage(own) if own else []
            untried = [x.name for each in lineage for x in each.snapshots if x.name != base]
            self._untried = untried
        untried[:0] = [name for name in self._bad if name not in untried]
        if untried and self._archive.lacks_key(untried[0]):
            return untried[0]
        del untried[:1]
        return None

    def check(self, catalog: Catalog, base: Name, reached: int) -> Verdict:
        """Whether a snapshot and the logs after it lead to a position. Raises StoreError."""
        if history := catalog.history(base.history):
            self._read_back(history)
        history = catalog.without(self._bad).history(base.history)
        if history is None or not history.runs:
            return Verdict(self._bad.get(base, f"{base} is missing"))
        end = history.runs[-1][-1].name
        # What would make up for a bad object has not been read back.
        if end.span[1] >= reached and history.plan_newest() and not self._bad:
            return Verdict(history=history)
        missing = f"the object that follows {end} is missing"
        return Verdict(next(reversed(self._bad.values()), missing), end.until, history)

    def _read_back(self, history: RestorableHistory) -> None:
        plan = history.plan_newest()
        needed = {plan.snapshot, *plan.logs} if plan else set()
        sizes = {name: size for name, size in history.objects if name in needed}
        self._bad = {name: text for name, text in self._bad.items() if name in needed}
        self._read_at = {name: self._read_at.get(name, 0) for name in sizes}
        for name, size in sizes.items():
            if self._sizes.get(name, size) != size:
                self._bad[name] = f"{name} is damaged: its size has changed"
        self._sizes = sizes
        self._checks += 1
        left = self._budget
        # The newest first: a member that lacks their key must find that out at once.
        order = sorted(sizes, key=lambda name: (self._read_at[name], -name.span[1]))
        if plan and not self._read_at[plan.snapshot]:
            order.sort(key=lambda name: name != plan.snapshot)
        for number, name in enumerate(order):
            whole = sizes[name] <= self._budget
            if left <= 0 and number > 1:
                break
            if whole or not self._read_at[name]:
                self._read(name, whole=whole)
                left -= max(REQUEST_BYTES, sizes[name] if whole else 0)

    def _read(self, name: Name, *, whole: bool) -> None:
        try:
            for _ in self._archive.read(name):
                if not whole:
                    break
        except BadObjectError as error:
            self._bad[name] = str(error)
        self._read_at[name] = self._checks
