"""Warns a program whose use of a recipe cannot do what it means."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from pykvd.client.core.engine import prefix_of
from pykvd.common.caller_warnings import CallSite

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine


def quoted(key: bytes) -> str:
    """A key or a name, for a message."""
    return repr(key.decode(errors="backslashreplace"))


@dataclass(slots=True)
class ItemPutUse:
    """What has become of a `put_operation`."""

    site: CallSite | None
    value_hash: int
    is_applied: bool = False


class Warner:
    """Made during the program's call, and warns at that line from any thread or task."""

    def __init__(self, engine: Engine, made_at: CallSite | None = None) -> None:
        """`made_at`: where the object was made, for a call that a pool or a task runs."""
        self._engine = engine
        self.site = CallSite.find() or made_at or CallSite()
        self.show: Callable[[str], None] = self.site.warn
        """Gives a warning."""

    def once(self, kind: str, name: bytes, text: str) -> None:
        """Warn, unless this client has given that kind of warning for the recipe's name."""
        if not self._engine.warned.swap((kind, prefix_of(self._engine) + name), value=True):
            self.show(text)
