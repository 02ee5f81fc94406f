"""Makes the linearizable reads for the watches that are in doubt (see `continuity`).

The reads run in the background, so that events and timeouts do not depend on a quorum.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core import methods, retry
from pykvd.client.core.steps import Pause
from pykvd.client.core.view import outside_namespace
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    import threading
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.core.watching import AnyWatcher

READ_TIMEOUT: Final = 10.0


class Doubts:
    """Checks by a read whether the store was rolled back under the watches of one stream.

    One read serves all watches that were in doubt when it began.
    """

    def __init__(self, engine: Engine, lock: threading.Lock) -> None:
        self._engine = outside_namespace(engine)
        self._lock = lock
        self.watchers: dict[AnyWatcher, None] = {}
        """The watches in doubt; changed only under the lock."""
        self.is_resolving = False

    def resolve(self, then: Callable[[AnyWatcher, errors.EtcdError | None], None]) -> Plan[None]:
        """Read the store's revision until each suspect watch is checked for a store rollback.

        `then` is called under the lock with each watch, and with its failure if the store was
        rolled back.
        """
        with self._lock:
            if self.is_resolving:
                return
            self.is_resolving = True
        failures = 0
        while positions := self._next_round():
            try:
                # Any read tells the store's revision, so read a watched key, for which the user
                # should have permission. After a failure try the next watch's key, as that
                # permission may have been revoked.
                actual = yield from self._read([*positions][failures % len(positions)].key)
            except errors.EtcdError:
                failures += 1
                yield Pause(retry.pause(failures, 1))
                continue
            with self._lock:
                for watcher, position in positions.items():
                    del self.watchers[watcher]
                    then(watcher, watcher.continuity.resolve(position, actual))

    def _next_round(self) -> dict[AnyWatcher, int]:
        with self._lock:
            self.watchers = {each: None for each in self.watchers if not each.over}
            self.is_resolving = bool(self.watchers)
            return {each: each.position for each in self.watchers}

    def _read(self, key: bytes) -> Plan[int]:
        request = rpc.RangeRequest(key=key or b"\0", count_only=True)
        response = yield from self._engine.call(methods.RANGE, request, READ_TIMEOUT)
        return response.header.revision
