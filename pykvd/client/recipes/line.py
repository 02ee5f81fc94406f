"""The contenders of a lock or an election, who wait in the order in which their keys were made."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from pykvd.client import errors
from pykvd.client.cancellation import bounded
from pykvd.client.log import logger
from pykvd.client.recipes.waiting import blocks, only
from pykvd.client.requests import watch_request
from pykvd.client.values import RangeResult
from pykvd.client.watching import Watcher
from pykvd.common import contenders

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.engine import Engine
    from pykvd.client.steps import Plan


def find(
    engine: Engine, name: bytes, deadline: float | None = None, *, before: int = 0
) -> Plan[RangeResult]:
    """The oldest contender, or the last one that was created `before` a revision."""
    search, answer = contenders.search(name, before), None
    while True:
        try:
            method, request = search.send(answer)
        except StopIteration as done:
            return RangeResult.of(done.value)
        answer = yield from engine.call(method, request, bounded(engine, deadline))


class Line:
    """The wait of one contender. With `warns` a long wait is a warning, else it is usual."""

    def __init__(self, engine: Engine, name: bytes, *, warns: bool) -> None:
        self._engine = engine
        self._name = name
        self.tell: Callable[[str], None] = lambda text: (
            logger().warning if warns else logger().info
        )("%s", text)
        """Reports a long wait."""
        self._ahead = b""
        self._log_at: float | None = engine.clock() + contenders.LONG_WAIT_S

    @property
    def has_waited(self) -> bool:
        """Whether another contender was ahead."""
        return bool(self._ahead)

    def wait(self, revision: int, deadline: float | None) -> Plan[bool]:
        """Wait until no contender from before this revision is left; raises TimeoutError.

        Each waits for the one just before it only, so that a release wakes one waiter. Returns
        whether there was anything to wait for; then the caller's own key may be gone as well.
        """
        while True:
            found = yield from find(self._engine, self._name, deadline, before=revision)
            if (ahead := only(found)) is None:
                return self.has_waited
            look = None if ahead.lease else self._engine.clock() + contenders.LOOK_S
            yield from self.behind(ahead.key, found.revision, deadline, look)

    def behind(
        self, key: bytes, seen: int, deadline: float | None, look: float | None = None
    ) -> Plan[None]:
        """Wait until a key may have left since revision `seen`, or until the time `look`."""
        self._ahead = key
        watcher = Watcher(self._engine, watch_request(key, start_revision=seen + 1), None)
        with contextlib.closing(watcher), contextlib.suppress(errors.Compacted):
            while True:
                times = [each for each in (deadline, look, self._log_at) if each is not None]
                until = min(times, default=None)
                try:
                    if not all(event.kv.lease for event in (yield from watcher.fill(until))):
                        return  # deleted, or taken off its lease
                except errors.EtcdError:
                    raise
                except TimeoutError:
                    if until == deadline:
                        raise
                    if until == look:
                        return
                    yield from self._log()

    def blocker(self) -> Plan[str]:
        """Names the holder's key, or without a quick answer the key that was waited for."""
        key = self._ahead
        with contextlib.suppress(errors.EtcdError):
            if holder := only((yield from find(self._engine, self._name, self._engine.clock()))):
                key = holder.key
        return blocks(key)

    def _log(self) -> Plan[None]:
        self._log_at = None
        name = self._name.decode(errors="backslashreplace")
        blocker = yield from self.blocker()
        self.tell(f"still waiting for {name!r}: {blocker}")
