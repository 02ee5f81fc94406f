"""Settings that follow a mirror of their keys, and keep the last values that were valid.

The *mirror* (`replica`) is a local copy of the keys, which a watch keeps up to date; after losing
the watch it *loads* all keys again. While the keys are invalid, the last valid values are saved in
the *fallback key*, for processes that start meanwhile (see `last_valid`).
"""

from __future__ import annotations

import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Generic, TypeVar

from pykvd.client import errors
from pykvd.client.inputs import arguments
from pykvd.client.inputs.settings import MIRROR_BYTES
from pykvd.client.recipes.mirror import Replica
from pykvd.client.recipes.waiting import commit, commit_spare
from pykvd.client.runtime.log import logger
from pykvd.client.settings.last_valid import (
    Fallback,
    HistorySearch,
    digest,
    fallback_name,
    fallback_of,
    read_keys,
    values_of,
)
from pykvd.client.settings.model import SettingsModel
from pykvd.client.txn import Draft, delete, mod_revision, put
from pykvd.common.caller_warnings import warn_caller
from pykvd.common.etcd.keyrange import ends_within_name

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import KeyValue
    from pykvd.common.clocks import Duration

M = TypeVar("M")


class LiveSettings(Generic[M]):
    """The logic of `Settings` that the blocking and the asyncio client share."""

    value: M
    """The last valid settings; set by `start`."""

    def __init__(self, engine: Engine, prefix: arguments.Data, kind: type[M]) -> None:
        self._engine = engine
        self._model = SettingsModel(kind, _checked_prefix(prefix))
        self._fallback = fallback_name(self._model.names)
        self._all_names = [*self._model.names, self._fallback]
        self.replica = Replica(engine, prefix, bytes, lambda _: self._refresh(), MIRROR_BYTES)
        self.replica.after_changes = lambda: self._reconcile(engine.deadline(None))
        self.error: errors.InvalidSettings | None = None
        self._lock = threading.Lock()
        self._valid: dict[str, bytes] | None = None
        """The stored values from which `value` was parsed."""
        self._valid_at = 0
        """A revision at which the keys had the values in `_valid`."""
        self._complete_for_load = 0
        """The value of `replica.loads` when `_valid` was last known to be the newest valid values.

        If `replica.loads` has changed since, the mirror has lost its watch and read all keys again.
        It may have missed valid values in between, so the store's history must be searched.
        """
        self._reconciled: dict[str, bytes] | None = None
        """The mirror's values when `_reconcile` last finished; it need not run again for those."""

    def start(self, timeout: Duration | None) -> Plan[None]:
        """Set the first `value` from the mirror, or else from old revisions or the fallback key."""
        self.error = self._take_mirrored()
        try:
            yield from self._reconcile(self._engine.deadline(timeout))
        except errors.EtcdError:
            # If valid values are known, start with them despite the error. The mirror calls
            # `_reconcile` again later.
            if self._valid is None:
                raise
        if self.error and self._valid is None:
            self.error.add_note("the history has no valid revision of these settings either")
            raise self.error
        if self.error:
            _warn(self.error)

    # Following the keys

    def _refresh(self) -> None:
        # The lock keeps an `update` from replacing newer settings by older ones.
        with self._lock:
            error = self._take_mirrored()
            if error and str(error) != str(self.error):
                _warn(error)
            self.error = error

    def _take_mirrored(self) -> errors.InvalidSettings | None:
        """Set `value` from the mirror's values; if they are invalid, return the error instead."""
        loads = self.replica.loads
        revision = self.replica.revision
        try:
            self._use(self.replica.pick(self._model.names), revision)
        except errors.InvalidSettings as error:
            return error.with_traceback(None)
        self._complete_for_load = loads
        return None

    def _use(self, values: dict[str, bytes], revision: int) -> None:
        self.value = self._model.parse(values)
        self._valid = values
        self._valid_at = revision

    # Finding the last valid values, and sharing them through the fallback key

    def _reconcile(self, deadline: float) -> Plan[None]:
        """Bring `value` and the fallback key into line with the stored values.

        While the stored values are invalid, `value` gets the last valid ones, and these are saved
        in the fallback key. Once they are valid, that key is deleted (see `Fallback.replaces`).
        """
        mirrored = self.replica.pick(self._all_names)
        has_gap = self.error is not None and self._complete_for_load != self.replica.loads
        is_involved = self.error or self._fallback in mirrored
        if is_involved and (has_gap or mirrored != self._reconciled):
            stored = yield from read_keys(self._engine, self._model, self._all_names, 0, deadline)
            if self.error:
                yield from self._use_last_valid(stored, deadline, search=has_gap)
            if values_of(stored) != mirrored:
                # The mirror is behind the store. It calls `_reconcile` again when it catches up.
                self._reconciled = None
                return
            yield from self._update_fallback(stored, deadline, is_valid=self.error is None)
        self._reconciled = mirrored

    def _use_last_valid(
        self, stored: Mapping[str, KeyValue], deadline: float, *, search: bool
    ) -> Plan[None]:
        if self._valid_at > self.replica.revision:  # the store's revision has gone back
            self._valid_at = 0
        oldest = 0
        fallback = fallback_of(stored.get(self._fallback))
        if fallback and self._model.accepts(fallback.values):
            oldest = stored[self._fallback].mod_revision
            if fallback.revision >= self._valid_at:
                self._use(fallback.values, fallback.revision)
        if search:
            puts = (each.mod_revision for name, each in stored.items() if name != self._fallback)
            history = HistorySearch(self._engine, self._model, deadline)
            last = self.replica.revision
            if found := (yield from history.newest_valid(oldest, max(puts, default=0), last)):
                self._use(*found)
            self._complete_for_load = self.replica.loads

    def _update_fallback(
        self, stored: Mapping[str, KeyValue], deadline: float, *, is_valid: bool
    ) -> Plan[None]:
        """Write or delete the fallback key, unless the keys now differ from `stored`."""
        key = self._model.key(self._fallback)
        found = fallback_of(stored.get(self._fallback))
        fields = {name: each.value for name, each in stored.items() if name != self._fallback}
        is_current = found is not None and found.replaces == digest(fields)
        is_older = found and found.revision < self._valid_at and found.values != self._valid
        # Keep no value whose key was deleted: it was meant to go, and may be a secret.
        values = self._valid if (self._valid or {}).keys() <= fields.keys() else None
        holds_deleted = found and found.values.keys() - fields.keys()
        if not is_valid and values is not None and (is_older or not is_current):
            write = put(key, Fallback(values, self._valid_at, digest(fields)).encoded())
        elif holds_deleted or (is_valid and not is_current):
            write = delete(key)
        else:
            return
        draft = self._unless_changed(stored, self._all_names).then(write)
        try:
            yield from commit_spare(self._engine, draft, self._engine.left(deadline))
        except (errors.Unavailable, errors.ClientClosed):
            raise
        # The fallback key is optional, so only log a missing permission, a full quota, or values
        # too large for one request.
        except (errors.EtcdError, ValueError) as error:
            logger().info("cannot update the last valid settings in %r: %s", key, error)

    # Writing

    def update(self, changes: Mapping[str, object]) -> Plan[None]:
        """Write valid changes in one transaction, and wait until `value` has them."""
        engine = self._engine
        model = self._model
        deadline = engine.deadline(None)
        while True:
            stored = yield from read_keys(engine, model, model.names, 0, deadline)
            # Write only if no field's key has changed since this read. The changes are validated
            # together with the values read, and might be invalid together with newer ones.
            draft = self._unless_changed(stored, model.names)
            for name, data in model.changed(values_of(stored), changes).items():
                draft.then(delete(model.key(name)) if data is None else put(model.key(name), data))
            if done := (yield from commit(engine, draft, engine.left(deadline))):
                break
            if engine.clock() >= deadline:
                raise errors.DeadlineExceeded("other clients have kept changing the settings")
        # The write has succeeded, so do not fail the call if the local mirror is closed or cannot
        # catch up now.
        with suppress(TimeoutError, errors.EtcdError):
            yield from self.replica.wait(done, engine.left(deadline))
            self._refresh()
            # Remove the fallback key now: a short script may exit before `_reconcile` removes it in
            # the background.
            if self.replica.pick([self._fallback]):
                stored = yield from read_keys(engine, model, self._all_names, 0, deadline)
                if model.accepts(values_of(stored)):
                    yield from self._update_fallback(stored, deadline, is_valid=True)

    def _unless_changed(self, stored: Mapping[str, KeyValue], names: Iterable[str]) -> Draft:
        draft = Draft()
        for name in names:
            seen = stored[name].mod_revision if name in stored else 0
            draft.when(mod_revision(self._model.key(name)) == seen)
        return draft


def _checked_prefix(prefix: arguments.Data) -> bytes:
    data = arguments.data("prefix", prefix)
    if isinstance(prefix, str) and ends_within_name(data):
        raise ValueError(
            f"prefix: use {prefix + '/'!r}: {prefix!r} ends within a name, so the key of a field "
            f"`rate` would be {prefix + 'rate'!r}. If such keys exist already, pass the bytes "
            f"{data!r} to keep them"
        )
    return data


def _warn(error: errors.InvalidSettings) -> None:
    warn_caller(f"{error}; the last valid settings stay in use", may_raise=False)
