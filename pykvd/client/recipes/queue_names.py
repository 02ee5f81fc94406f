"""Detects clashes with a queue's name: locks, nested queues, and use through a namespace."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted, warn_once
from pykvd.client.inputs.requests import range_request
from pykvd.client.recipes.keys import is_generated
from pykvd.client.recipes.waiting import only, read
from pykvd.client.services import batches, paging
from pykvd.client.services.recipe_keys import CLAIMS, FAILED, queue_of
from pykvd.client.txn import Draft, Operation, get, txn_result
from pykvd.client.values import RangeResult
from pykvd.common.etcd.holders import is_holder, may_be_holder

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import KeyValue, TxnResult

NAMESPACES_MAX: Final = 4
"""How many beginnings of a queue's name are tried as a namespace."""
SCAN_PAGE: Final = 1000
_APART: Final = "give each recipe a name of its own, such as 'queues/mail' and 'locks/mail'"
_OWN_ITEM: Final = re.compile(rb"(\d{5}/)?\d{34}")
_SEPARATOR: Final = re.compile(rb"[/:._-]")


def is_no_item(pair: KeyValue) -> bool:
    """Whether a key among a queue's items belongs to a lock or a similar recipe.

    A double barrier's `ready` key has no value, so a `ready` key with a value is an item.
    """
    return is_holder(pair.key, pair.lease) and not (pair.value and pair.key.endswith(b"/ready"))


@lru_cache(maxsize=1024)
def _claims_by_namespace(name: bytes) -> dict[bytes, Operation]:
    """Build reads that count the claims made on this queue from within a namespace.

    There is one read for each way to split the queue's name into a namespace and the rest.
    """
    ends = [each.end() for each in _SEPARATOR.finditer(name)][:NAMESPACES_MAX]
    return {
        name[:end]: get(name[:end] + CLAIMS + name[end:] + b"/", prefix=True, count_only=True)
        for end in ends
    }


class NameChecks:
    """Checks that the keys below one queue's name belong to that queue alone."""

    def __init__(self, engine: Engine, prefix: bytes) -> None:
        self._engine = engine
        self._prefix = prefix
        self._name = prefix[:-1]
        self._user: str | None = None

    def refuse_holder(self, pair: KeyValue, *, is_deleted: bool = False) -> None:
        """Raise NameConflict if a key among the items belongs to a lock or a similar recipe."""
        if is_no_item(pair):
            found = "has deleted" if is_deleted else "has found"
            raise errors.NameConflict(
                f"the queue {quoted(self._name)} {found} {quoted(pair.key)}, the key of a lock, "
                f"semaphore, election or double barrier; {_APART}"
            )

    def refuse_holder_at(self, key: bytes, deadline: float | None) -> Plan[None]:
        """Read a key, and raise NameConflict if it belongs to a lock or a similar recipe."""
        if not may_be_holder(key):
            return
        # Read the value too, since etcd 3.7 leaves the lease out of a `keys_only` response.
        if pair := only((yield from read(self._engine, range_request(key), deadline))):
            self.refuse_holder(pair)

    def refuse_any_holder(self) -> Plan[None]:
        """Raise NameConflict if any key of the queue belongs to a lock or a similar recipe."""
        request = range_request(self._prefix, prefix=True, limit=SCAN_PAGE, keys_only=True)
        while True:
            page = yield from read(self._engine, request)
            keys = [pair.key for pair in page if may_be_holder(pair.key)]
            for pair in filter(None, (yield from batches.read(self._engine, keys, 0, None))):
                self.refuse_holder(pair)
            if not page.more:
                return
            paging.advance_page(request, page.kvs, SCAN_PAGE)

    def warn_if_foreign(self, key: bytes) -> None:
        """Warn if an item's key belongs to another queue, whose name is nested under this one's.

        The key may also be that of a failed item.
        """
        if not key.startswith(self._prefix):
            key = key.removeprefix(FAILED).rpartition(b"/")[0]
        # Warn only of keys that pykvd has generated, which end in 34 digits. A key that a program
        # has chosen may end with a number too, without belonging to a nested queue.
        if len(owner := queue_of(key)) > len(self._prefix) and is_generated(key):
            text = (
                f"the queue {quoted(self._name)} takes {quoted(key)}, an item of the queue "
                f"{quoted(owner[:-1])}; name queues side by side, such as 'mail' and 'mail-dead'"
            )
            warn_once(self._engine, "foreign", self._name, text)

    def warn_of_any_foreign(self, prefix: bytes) -> Plan[None]:
        """Warn if a nested queue has made any key below `prefix`, that of items or failed items."""
        request = range_request(prefix, prefix=True, limit=paging.FIRST_PAGE, keys_only=True)
        while True:
            page = yield from read(self._engine, request)
            for pair in page:
                self.warn_if_foreign(pair.key)
            if not page.more:
                return
            paging.advance_page(request, page.kvs, SCAN_PAGE)
            # Jump over this queue's own items, whose keys begin with the same digits (of a time or
            # a priority), instead of reading a long backlog.
            if own := _OWN_ITEM.match(page[-1].key, len(prefix)):
                request.key = prefix + own[0][:4] + b":"  # ":" is the byte after "9"

    def read(self, draft: Draft, timeout: float | None) -> Plan[tuple[int, list[RangeResult]]]:
        """Run the reads of the transaction `draft`, and return the revision and their results.

        The same request counts the queue's claims in namespaces, and a warning is given if it finds
        any.
        """
        inner = self._inner_claims()
        both = Draft().then(*draft.request.success[:], *inner.values()) if inner else draft
        try:
            done = yield from self._read(both, timeout)
        except (errors.PermissionDenied, errors.TooManyOps):
            if not inner:
                raise
            done = yield from self._read(draft, timeout)
        if not done:
            raise errors.DataLoss("the server has refused a read without a condition")
        results = [each for each in done.responses if isinstance(each, RangeResult)]
        asked = len(draft.request.success)
        for each, found in zip(inner, results[asked:], strict=False):
            if found.count:
                self._warn_of_namespace(prefix_of(self._engine) + each)
        return done.revision, results[:asked]

    def _inner_claims(self) -> dict[bytes, Operation]:
        """Return reads that detect workers who use this queue through a namespace.

        There are none for a user other than root, who may lack the permission.
        """
        if (reads := _claims_by_namespace(self._name)) and self._user is None:
            # Ask for the user only once, because that may read a certificate.
            self._user = self._engine.user()
        return reads if self._user in ("", "root") else {}

    def _read(self, draft: Draft, timeout: float | None) -> Plan[TxnResult]:
        response = yield from self._engine.call(methods.REPEATABLE_TXN, draft.request, timeout)
        return txn_result(draft.request, response)

    def _warn_of_namespace(self, namespace: bytes) -> None:
        text = (
            f"the queue {quoted(prefix_of(self._engine) + self._name)} is used both in the "
            f"namespace {quoted(namespace)} and by a longer name; the two share items, but not "
            "claims, delays or failed items: make the queue from the same namespace everywhere"
        )
        warn_once(self._engine, "namespace", self._name, text)
