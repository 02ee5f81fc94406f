"""Settings that follow a mirror of their keys, and keep the last revision that was valid."""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Generic, TypeVar

from pykvd.client import errors
from pykvd.client.history.history import prefix_history
from pykvd.client.inputs import arguments
from pykvd.client.inputs.settings import MIRROR_BYTES
from pykvd.client.recipes.mirror import Replica
from pykvd.client.recipes.waiting import commit
from pykvd.client.services import batches
from pykvd.client.settings.model import SettingsModel
from pykvd.client.txn import Draft, delete, mod_revision, put
from pykvd.common.caller_warnings import warn_caller

if TYPE_CHECKING:
    from collections.abc import Mapping

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import KeyValue
    from pykvd.common.clocks import Duration

M = TypeVar("M")


class LiveSettings(Generic[M]):
    """The state and the plans behind both clients' `Settings`."""

    value: M
    """The last valid settings; set by `start`."""

    def __init__(self, engine: Engine, prefix: arguments.Data, kind: type[M]) -> None:
        self._engine = engine
        self._prefix = arguments.data("prefix", prefix)
        self._model = SettingsModel(kind, self._prefix)
        self.replica = Replica(engine, prefix, bytes, lambda _: self._refresh(), MIRROR_BYTES)
        self.error: errors.InvalidSettings | None = None
        self._lock = threading.Lock()

    def start(self, timeout: Duration | None) -> Plan[None]:
        """Take the first value from the loaded mirror, or else from the history."""
        try:
            self.value = self._mirrored()
        except errors.InvalidSettings as error:
            self.value = yield from self._last_valid(error, timeout)
            self._report(error)

    def _mirrored(self) -> M:
        return self._model.parse(self.replica.pick(self._model.defaults))

    def _last_valid(self, error: errors.InvalidSettings, timeout: Duration | None) -> Plan[M]:
        # The last change is the likely fault, and is found without a search of the whole history.
        for limit in (1, 0):
            history = yield from prefix_history(self._engine, self._prefix, limit, timeout)
            for change in reversed(history.changes):
                with suppress(errors.Compacted, errors.InvalidSettings):
                    stored = yield from self._read(change.revision - 1, timeout)
                    return self._model.parse(_values(stored))
        error.add_note("the history has no valid revision of these settings either")
        raise error

    def _refresh(self) -> None:
        # The lock keeps an `update` from replacing newer settings by older ones.
        with self._lock:
            try:
                self.value = self._mirrored()
                self.error = None
            except errors.InvalidSettings as error:
                self._report(error)

    def _report(self, error: errors.InvalidSettings) -> None:
        if str(error) != str(self.error):
            warn_caller(f"{error}; the last valid settings stay in use", may_raise=False)
        self.error = error.with_traceback(None)

    def update(self, changes: Mapping[str, object]) -> Plan[None]:
        """Write valid changes in one transaction, and wait until `value` has them."""
        engine = self._engine
        deadline = engine.deadline(None)
        while True:
            stored = yield from self._read(0, engine.left(deadline))
            draft = self._transaction(stored, self._model.changed(_values(stored), changes))
            if done := (yield from commit(engine, draft, engine.left(deadline))):
                break
            if engine.clock() >= deadline:
                raise errors.DeadlineExceeded("other clients have kept changing the settings")
        # The write has succeeded, also if the mirror is closed or cannot follow now.
        with suppress(TimeoutError, errors.EtcdError):
            yield from self.replica.wait(done, engine.left(deadline))
            self._refresh()

    def _transaction(
        self, stored: Mapping[str, KeyValue], writes: Mapping[str, bytes | None]
    ) -> Draft:
        """Write only if no field has changed, since the fields were validated together."""
        draft = Draft()
        for name in self._model.defaults:
            seen = stored[name].mod_revision if name in stored else 0
            draft.when(mod_revision(self._model.key(name)) == seen)
        for name, data in writes.items():
            key = self._model.key(name)
            draft.then(delete(key) if data is None else put(key, data))
        return draft

    def _read(self, revision: int, timeout: Duration | None) -> Plan[dict[str, KeyValue]]:
        names = list(self._model.defaults)
        keys = [self._model.key(name) for name in names]
        found = yield from batches.read(self._engine, keys, revision, timeout)
        return {name: each for name, each in zip(names, found, strict=True) if each}


def _values(stored: Mapping[str, KeyValue]) -> dict[str, bytes]:
    return {name: each.value for name, each in stored.items()}
