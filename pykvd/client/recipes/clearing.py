"""Deletes all keys of a queue, and spares those of nested queues and of locks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from pykvd.client.recipes.queue_names import Survey
from pykvd.client.recipes.waiting import commit
from pykvd.client.services.batches import MAX_OPS
from pykvd.client.txn import Draft, create_revision, delete, lease_of
from pykvd.client.values import DeleteResult
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.common.etcd.queue_keys import CLAIMS, DELAYS, FAILED

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.recipes.queue_names import NameChecks

#: The beginnings of a queue's four prefixes; the items' is empty.
_KINDS: Final = b"", FAILED, CLAIMS, DELAYS
#: What the deletion requires of the items in each attempt. At first no key may be newer than the
#: scan, as it could be another recipe's. Busy producers can keep that from ever holding, so then no
#: key may have a lease, as a lock's key has. Items with a `ttl` can prevent that too.
_GUARDS: Final = "unchanged", "unchanged", "unleased", "none"


def clear(engine: Engine, prefix: bytes, checks: NameChecks) -> Plan[int]:
    """Delete the queue below `prefix`; return the number of its items, with the failed ones.

    Raises NameConflict.
    """
    nested: set[bytes] = set()
    scanned = removed = 0
    for guard in _GUARDS:
        found = Survey(nested_names=nested)
        for kind in _KINDS:
            yield from checks.survey(kind, found, scanned)
        yield from checks.refuse_holders_at(found.suspects, None)
        scanned = found.revision
        gaps = _gaps(prefix, nested)
        # Each gap takes one operation for each kind. All fit one transaction, unless the queue has
        # dozens of nested queues.
        size = MAX_OPS // len(_KINDS)
        for at in range(0, len(gaps), size):
            done = yield from commit(engine, _deletion(gaps[at : at + size], guard, scanned))
            if not done:
                break
            deleted = [each.deleted for each in done.responses if isinstance(each, DeleteResult)]
            removed += sum(deleted[: len(deleted) // 2])  # the items and the failed items
        else:
            break
    return removed


def _gaps(prefix: bytes, spared: set[bytes]) -> list[tuple[bytes, bytes]]:
    """Return the ranges below `prefix` whose names begin with none of `spared`."""
    gaps = []
    start = prefix
    for name in sorted(spared):
        if start < prefix + name:
            gaps.append((start, prefix + name))
        start = max(start, prefix_end(prefix + name))
    return [*gaps, (start, prefix_end(prefix))]


def _deletion(gaps: list[tuple[bytes, bytes]], guard: str, scanned: int) -> Draft:
    draft = Draft().then(*(delete(kind + key, kind + end) for kind in _KINDS for key, end in gaps))
    if guard == "unchanged":
        draft.when(*(create_revision(*gap) < scanned + 1 for gap in gaps))
    elif guard == "unleased":
        draft.when(*(lease_of(*gap) == 0 for gap in gaps))
    return draft
