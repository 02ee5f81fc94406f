"""Suggests a `revert` command for the keys that the undo of a prefix could not restore."""

from __future__ import annotations

from contextlib import suppress
from itertools import starmap
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.history.rescue_advice import counted, prefix_for_command, revert_command
from pykvd.client.history.reverting import restores_any

if TYPE_CHECKING:
    from collections import Counter
    from collections.abc import Sequence

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.common.clocks import Duration

GO_BACK: Final = "to go back to an earlier moment instead"
"""The first words of the advice after an undo that was refused or left keys unrestored."""
NO_REVERT: Final = (
    "`pykvctl revert` would not restore these keys: it skips leased keys, and cannot reach "
    "compacted values"
)
MOMENTS: Final = 3
"""The most `revert` commands that the advice suggests."""


class RevertAdvice:
    """Suggests `revert` commands for one prefix, each with the `flags` that select the store."""

    def __init__(
        self, engine: Engine, prefix: bytes, timeout: Duration | None, flags: Sequence[str]
    ) -> None:
        self._engine = engine
        self._prefix = prefix
        self._timeout = timeout
        self._flags = flags

    def choose(self, moments: Counter[int], undone: int = 0) -> Plan[str]:
        """Return advice to revert to some of the revisions in `moments`.

        `moments` maps revisions to how many keys a revert to each would restore. The first
        suggestion is `undone`, the revision just before the undone deletion, if `moments` has it;
        else the latest, which discards the fewest changes. Then come those that restore most keys.
        """
        first = sorted(moments, key=lambda each: (each == undone, each))[-1:]
        named = {each: moments[each] for each in first} | dict(moments.most_common(MOMENTS - 1))
        with suppress(errors.EtcdError):  # a failed read here must not make the undo itself fail
            for each in list(named):
                if not (yield from restores_any(self._engine, self._prefix, each, self._timeout)):
                    del named[each]
        return self.spell(named) if named else NO_REVERT

    def spell(self, moments: dict[int, int]) -> str:
        """Return the advice to revert to these revisions; with none, to one that the user picks."""
        prefix = prefix_for_command(self._engine, self._prefix, self._flags)
        return going_back(prefix, moments, self._flags)


def going_back(prefix: bytes, moments: dict[int, int], flags: Sequence[str]) -> str:
    """Return the advice to revert; `moments` maps revisions to how many keys each restores."""

    def command(revision: int | str, count: int) -> str:
        purpose = f" for {counted(count)}" if count else ""
        return f"`{revert_command(prefix, revision, *flags)}`{purpose}"

    commands = " or ".join(starmap(command, moments.items())) or command("REVISION", 0)
    return (
        f"{GO_BACK}, run {commands}, first with --dry-run: it overwrites later values, and "
        "leaves leased keys alone"
    )
