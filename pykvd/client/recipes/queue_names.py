"""Finds the keys below a queue's name that are not its own: those of locks and nested queues."""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.misuse import quoted, warn_once
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes.waiting import read
from pykvd.client.services import batches, paging
from pykvd.common.etcd import holders
from pykvd.common.etcd.queue_keys import CLAIMS, DELAYS, FAILED, nested_folder

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import KeyValue

SCAN_PAGE: Final = 1000
RECORDS: Final = b"\0errors/"
"""Follows the name of a queue in the keys that record why its items have failed."""
_APART: Final = "give each recipe a name of its own, such as 'queues/mail' and 'locks/mail'"
# Matches the name of a queue's own item up to the first digits of its time, which change daily.
_OWN_DAY: Final = re.compile(rb"(\d{5}/)?\d{5}(?=\d{29})")
_COUNTER: Final = re.compile(rb"\A(attempts|repeats|returns)/")
# Matches the first digits of the time in a key that a queue has made; they last for months.
_SEASON: Final = re.compile(rb"\d{3}(?=\d{31})")
# Matches a part of every key that a nested queue has among the items. One search of a whole page
# of keys is much faster than `is_nested` for each.
_NESTING: Final = re.compile(rb"/(\d{34}|%b|%b|%b)" % (CLAIMS, DELAYS, FAILED))


def is_no_item(pair: KeyValue) -> bool:
    """Whether a key among a queue's items belongs to a lock or a similar recipe."""
    return holders.is_no_item(pair.key, pair.lease, pair.value)


def _nested_folder(name: bytes, kind: bytes) -> bytes:
    """As `nested_folder`; among the failed items, a nested queue also has its error records."""
    if kind == FAILED and RECORDS in name:
        return name.partition(RECORDS)[0] + RECORDS
    return nested_folder(name)


@dataclass
class Survey:
    """What a scan has found below a queue's prefixes."""

    revision: int = 0
    """The revision at which the scan began."""
    nested_names: set[bytes] = field(default_factory=set)
    """Beginnings of names that cover the keys of nested queues, also their next keys."""
    suspects: list[bytes] = field(default_factory=list)
    """The keys whose names fit a lock or a similar recipe."""


class NameChecks:
    """Tells the keys of the queue whose items are below `prefix` from those of other recipes."""

    def __init__(self, engine: Engine, prefix: bytes) -> None:
        self._engine = engine
        self._prefix = prefix
        self._name = prefix[:-1]

    def refuse_holder(self, pair: KeyValue, *, is_deleted: bool = False) -> None:
        """Raise NameConflict if a key among the items belongs to a lock or a similar recipe."""
        if is_no_item(pair):
            found = "has deleted" if is_deleted else "has found"
            raise errors.NameConflict(
                f"the queue {quoted(self._name)} {found} {quoted(pair.key)}, the key of a lock, "
                f"semaphore, election or double barrier; {_APART}"
            )

    def refuse_holders_at(self, keys: list[bytes], deadline: float | None) -> Plan[None]:
        """Read keys, and raise NameConflict if one belongs to a lock or a similar recipe."""
        # Read the values too, since etcd 3.7 leaves the lease out of a `keys_only` response.
        if suspects := list(filter(holders.may_be_holder, keys)):
            timeout = self._engine.timeout_until(deadline)
            for pair in filter(None, (yield from batches.read(self._engine, suspects, 0, timeout))):
                self.refuse_holder(pair)

    def is_nested(self, key: bytes, kind: bytes = b"") -> bool:
        """Whether a key belongs to a nested queue; `kind` is CLAIMS or the like for bookkeeping."""
        return bool(_nested_folder(self._item_name(key, kind), kind))

    def skips(self, key: bytes) -> bool:
        """Whether a key among the items belongs to a nested queue; warns of the first such key."""
        if is_nested := self.is_nested(key):
            text = (
                f"the queue {quoted(self._name)} skips {quoted(key)}, a key of a queue with a "
                "longer name; name queues side by side, such as 'mail' and 'mail-dead'"
            )
            warn_once(self._engine, "nested", self._name, text)
        return is_nested

    def survey(self, kind: bytes, found: Survey, since: int) -> Plan[None]:
        """Scan the keys of one `kind`, or the items if that is empty, and add them to `found`.

        Only keys that were created after the revision `since` are read.
        """
        request = range_request(kind + self._prefix, prefix=True, limit=SCAN_PAGE, keys_only=True)
        request.min_create_revision = since and since + 1
        while True:
            page = yield from read(self._engine, request)
            found.revision = found.revision or page.revision
            for pair in page:
                self._note(pair.key, kind, found)
            if not (page.more and page.kvs):
                return
            paging.advance_page(request, page.kvs, SCAN_PAGE)

    def count_nested(self, kind: bytes, revision: int) -> Plan[int]:
        """Count the keys of nested queues among the items, or among the failed items.

        The scan jumps over a long backlog, and so misses a nested queue whose name begins with the
        same five digits as the time of an item there.
        """
        prefix = kind + self._prefix
        request = range_request(
            prefix, prefix=True, limit=SCAN_PAGE, revision=revision, keys_only=True
        )
        count = 0
        while True:
            page = yield from self._engine.call(methods.RANGE, request)
            keys = [pair.key for pair in page.kvs[:]]
            if kind or _NESTING.search(b"".join(keys)):
                count += sum(self.is_nested(key, kind) for key in keys)
            if not (page.more and keys):
                return count
            own = _OWN_DAY.match(keys[-1], len(prefix))
            if own and not self.is_nested(keys[-1], kind):
                request.key = prefix + own[0] + b":"  # ":" is the byte after "9"
            else:
                request.key = keys[-1] + b"\0"

    def _note(self, key: bytes, kind: bytes, found: Survey) -> None:
        item_name = self._item_name(key, kind)
        if folder := _nested_folder(item_name, kind):
            season = _SEASON.match(item_name, len(folder))
            name = folder + (season[0] if season else b"")
            counter = _COUNTER.match(key.removeprefix(CLAIMS + self._prefix)) if kind else None
            found.nested_names.add((counter[0] if counter else b"") + name)
        elif not kind and holders.may_be_holder(key):
            found.suspects.append(key)

    def _item_name(self, key: bytes, kind: bytes) -> bytes:
        """Return the name of the item that a key of this `kind` is about."""
        name = key.removeprefix(kind + self._prefix)
        if kind == FAILED:
            return name.rpartition(b"/")[0]
        return _COUNTER.sub(b"", name) if kind == CLAIMS else name
