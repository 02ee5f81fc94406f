"""Takes back the last change of a key, or the deletion of a prefix. No later change is lost."""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING, NamedTuple

from pykvd.client import errors, txn
from pykvd.client.core.engine import prefix_of
from pykvd.client.inputs import arguments, requests
from pykvd.client.services import batches, calls, history, leases
from pykvd.client.values import KeyChange, TxnResult, UndoResult
from pykvd.common.gotext.quoting import quote

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import KeyValue
    from pykvd.common.clocks import Duration


class Undo(NamedTuple):
    """The options of an undo; `timeout` is for each request."""

    engine: Engine
    without_lease: bool
    dry_run: bool
    timeout: Duration | None

    def run(self, key: arguments.Data, revision: int, *, prefix: bool) -> Plan[UndoResult]:
        """See `Client.undo`."""
        arguments.flag("without_lease", self.without_lease)
        arguments.flag("dry_run", self.dry_run)
        arguments.integer("revision", revision)
        if arguments.flag("prefix", prefix):
            return self._prefix(arguments.data("key", key), revision)
        if revision:
            raise ValueError("revision: only together with prefix")
        return self._key(arguments.key("key", key))

    def _key(self, key: bytes) -> Plan[UndoResult]:
        change = yield from self.last_change(key)
        if not self.dry_run:
            yield from self.write_back(key, change)
        return UndoResult(change.revision, [change], [], [])

    def last_change(self, key: bytes) -> Plan[KeyChange]:
        """The last change of a key; raises NothingToUndo or Compacted."""
        request = requests.range_request(key)
        current = yield from calls.get(self.engine, request, self.timeout)
        if current is None:
            changes = (yield from history.history(self.engine, key, 1, self.timeout)).changes
            if not changes or changes[0].after is not None:
                raise errors.NothingToUndo(f"no change of {quote(key)} is left in the history")
            return changes[0]
        if current.version == 1:
            return KeyChange(current.mod_revision, None, current)
        request.revision = current.mod_revision - 1
        try:
            before = yield from calls.get(self.engine, request, self.timeout)
        except errors.Compacted:
            text = f"the value of {quote(key)} before revision {current.mod_revision} was compacted"
            raise errors.Compacted(text) from None
        return KeyChange(current.mod_revision, before, current)

    def write_back(self, key: bytes, change: KeyChange) -> Plan[None]:
        """Undo a change; raises KeyChanged if the key is not as that change left it."""
        request = self._reversal(key, change).request
        try:
            done = yield from txn.commit(self.engine, request, self.timeout)
        except errors.LeaseNotFound as error:
            error.add_note("hint: without_lease=True restores the key; touch() then gives it a ttl")
            raise
        if not done:
            text = f"{quote(key)} has changed in the meantime; nothing was written"
            raise errors.KeyChanged(text)

    def _reversal(self, key: bytes, change: KeyChange) -> txn.Draft:
        draft = txn.Draft().when(txn.mod_revision(key) == (change.revision if change.after else 0))
        if (before := change.before) is None:
            return draft.then(txn.delete(key))
        lease = None if self.without_lease else before.lease
        return draft.then(txn.put(key, before.value, lease=lease))

    def _prefix(self, prefix: bytes, wanted: int) -> Plan[UndoResult]:
        revision, keys, changed_later = yield from self._deletion(prefix, wanted)
        unchanged = [key for key in keys if key not in changed_later]
        found = yield from batches.read(self.engine, unchanged, revision - 1, self.timeout)
        pairs = [kv for kv in found if kv]
        ended = yield from self._ended_leases(pairs)
        lease_ended = [kv.key for kv in pairs if kv.lease in ended]
        pairs = [kv for kv in pairs if kv.lease not in ended]
        if not self.dry_run:
            pairs = yield from self._restore(revision, pairs)
        others = {*lease_ended, *(kv.key for kv in pairs)}
        changes = [KeyChange(revision, kv, None) for kv in pairs]
        return UndoResult(
            revision, changes, [key for key in keys if key not in others], lease_ended
        )

    def _deletion(self, prefix: bytes, wanted: int) -> Plan[tuple[int, list[bytes], set[bytes]]]:
        """The revision of a deletion, its keys, and the keys that have changed since.

        Unless one is `wanted`, it is the last revision that left no key below the prefix.
        """
        request = requests.range_request(prefix, prefix=True, count_only=True)
        now = yield from calls.range_(self.engine, request, self.timeout)
        _, events = yield from history.replay(
            self.engine, request, wanted or 1, now.revision, self.timeout
        )
        count, changed_later = now.count, set[bytes]()
        for revision, group in groupby(reversed(events), lambda event: event.revision):
            changes = list(group)
            deleted = sorted(event.key for event in changes if event.deleted)
            if deleted and (revision == wanted if wanted else not count):
                return revision, deleted, changed_later
            count += len(deleted) - sum(event.created for event in changes)
            changed_later.update(event.key for event in changes)
        which = f"at revision {wanted} below" if wanted else "of all keys below"
        raise errors.NothingToUndo(f"no deletion {which} {quote(prefix)} is left in the history")

    def _ended_leases(self, pairs: list[KeyValue]) -> Plan[set[int]]:
        ended = set()
        for lease in () if self.without_lease else {kv.lease for kv in pairs} - {0}:
            info = yield from leases.time_to_live(self.engine, lease, self.timeout, keys=False)
            if info.ttl <= 0:
                ended.add(lease)
        return ended

    def _restore(self, revision: int, pairs: list[KeyValue]) -> Plan[list[KeyValue]]:
        """Put those of the keys that are still absent, and return them."""
        restored: list[KeyValue] = []

        def send(some: slice, _: int) -> Plan[None]:
            drafts = [self._reversal(kv.key, KeyChange(revision, kv, None)) for kv in pairs[some]]
            whole = txn.Draft().then(*map(txn.nested, drafts)) if len(drafts) > 1 else drafts[0]
            done = yield from txn.commit(self.engine, whole.request, self.timeout)
            results = done.responses if len(drafts) > 1 else [done]
            for kv, result in zip(pairs[some], results, strict=True):
                if isinstance(result, TxnResult) and result.succeeded:
                    restored.append(kv)

        prefix = prefix_of(self.engine)
        # The condition has the key too.
        sizes = [len(prefix) + 2 * len(kv.key) + len(kv.value) for kv in pairs]
        yield from batches.in_batches(self.engine, sizes, send, lambda max_ops: max_ops - 1)
        return restored
