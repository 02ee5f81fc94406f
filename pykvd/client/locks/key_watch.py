"""Notices that the key of a lock's holder or of a leader is deleted, which frees it for others."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Generic

from pykvd.client import errors
from pykvd.client.core import retry
from pykvd.client.core.steps import Await
from pykvd.client.core.watching import Watcher
from pykvd.client.inputs.requests import range_request, watch_request
from pykvd.client.recipes.session import L, is_kept
from pykvd.client.recipes.waiting import read
from pykvd.client.runtime.log import logger

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.steps import Plan, Signal
    from pykvd.client.locks.contender import ContenderKey
    from pykvd.client.recipes.session import Session


class KeyWatch(Generic[L]):
    """Watches the key of a lock's holder or of a leader, to notice if someone deletes it.

    A deletion ends the recipe's own lease too.
    """

    def __init__(self, session: Session[L], entry: ContenderKey) -> None:
        self._session = session
        self._engine = session.engine
        self._lease = session.lease
        self._key = entry.key
        self._created = entry.revision
        self._deleted = self._stopped = False
        self._stopping: Signal | None = None
        """`stop` sets this event to end the pause after a failed watch; None until one fails."""
        self._watcher: Watcher | None = None
        self.on_stop: Callable[[], object] | None = None
        """A hook that `stop` calls, to cancel a timer that has yet to start `watch`."""

    @property
    def lasts(self) -> bool:
        """Whether the key is still there, as far as the client knows."""
        return not self._deleted and bool(self._lease and self._lease.alive)

    def watch(self) -> Plan[None]:
        """Wait until the holder's key is deleted, or until `stop`."""
        failures = 0
        reason = "the key was deleted"
        while True:
            try:
                if self._is_needed():
                    yield from self._until_deleted()
                break
            except errors.ClientClosed:
                return
            # Without read permission a deletion would go unnoticed, so count the key as lost.
            except errors.PermissionDenied:
                reason = "the user may not read the key"
                break
            except errors.PermanentlyUnavailable as error:
                reason = error.message
                break
            except errors.EtcdError:  # such as Compacted; each round reads the key again
                failures += 1
            self._stopping = stopping = self._engine.watches.signal()
            if not self._stopped:
                with contextlib.suppress(TimeoutError):
                    yield Await(stopping, self._engine.clock() + retry.pause(failures, 1))
        if self._is_needed():
            logger().warning("no longer holding %r: %s", self._key, reason)
            if self._lease and not self._session.given:
                self._lease.let_go()
            self._deleted = True

    def stop(self) -> None:
        """Stop watching the key, without deleting it."""
        self._stopped = True
        if not self._session.inherited:
            if stopping := self._stopping:
                stopping.set()
            if self.on_stop:
                self.on_stop()
            if watcher := self._watcher:
                watcher.close()

    def revoke(self) -> Plan[bool]:
        """Revoke the lock's or leader's own lease; False if its key was already gone.

        `watch` may not have noticed that yet.
        """
        if self._session.ends_with_key and self.lasts:
            return (yield from self._session.end())
        deadline = self._engine.deadline(None)
        try:
            revision = yield from self._seen(deadline)
        except GeneratorExit:
            raise
        except BaseException as failure:
            yield from self._session.give_up(failure, deadline)
            raise
        return (yield from self._session.end(deadline)) and bool(revision)

    def _is_needed(self) -> bool:
        return not self._stopped and self._lease is not None and is_kept(self._lease)

    def _seen(self, deadline: float | None) -> Plan[int]:
        """Read the key; return the store's revision if the key still exists, else 0."""
        found = yield from read(self._engine, range_request(self._key), deadline)
        return found.revision if found.kvs and found[0].create_revision == self._created else 0

    def _until_deleted(self) -> Plan[None]:
        if revision := (yield from self._seen(None)):
            request = watch_request(self._key, start_revision=revision + 1, skip="put")
            self._watcher = watcher = Watcher(self._engine, request, None)
            with contextlib.closing(watcher):
                # `stop` may have run before there was a watcher to close.
                if not self._stopped:
                    yield from watcher.fill()
