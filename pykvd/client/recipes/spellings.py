"""Reads the claims that a queue has under its other spellings, as far as the user may.

`namespace("shop/").queue("mail")` and `queue("shop/mail")` are two *spellings* of one queue. They
share their items, but each has its own prefix of claims. A delayed item has a claim too.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.origins import set_guard
from pykvd.client.core.view import outside_namespace
from pykvd.client.inputs.requests import range_request
from pykvd.client.services import calls
from pykvd.client.services.cancellation import bounded
from pykvd.client.services.recipe_keys import bookkeeping_prefixes
from pykvd.client.txn import Draft, get, lease_of, txn_result
from pykvd.client.values import RangeResult
from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.common.etcd.queue_keys import CLAIMS, DELAYS

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Condition
    from pykvd.client.values import KeyValue

SPELLINGS_MAX: Final = 8
"""How many other spellings are read; those with the shortest namespaces come first."""
PERMISSIONS_S: Final = 60.0
"""Seconds until the user's permissions are looked up again."""


class Reading(NamedTuple):
    """The result of `Spellings.read`."""

    revision: int
    results: list[RangeResult]
    others: list[bytes]
    """The prefixes of the other spellings' claims that were read."""
    other_claims: dict[bytes, KeyValue]
    """The claims with a lease under other spellings, by the names of their items."""


@dataclass
class _Permitted:
    """What one client's user may read of one queue's claims and delays."""

    prefixes: list[bytes] = field(default_factory=list)
    until: float = -math.inf


@lru_cache(maxsize=1024)
def _permitted(_client: object, _claims: bytes) -> _Permitted:
    """Return the record of one client and spelling; programs often make a new queue object."""
    return _Permitted()


class Spellings:
    """The spellings of the queue whose items are below `prefix` in the namespace of `engine`."""

    def __init__(self, engine: Engine, prefix: bytes) -> None:
        self._engine = engine
        self._namespace = prefix_of(engine)
        self._prefix = prefix
        self._claims = self._namespace + CLAIMS + prefix

    def may_read(self, prefix: bytes, deadline: float | None) -> Plan[bool]:
        """Whether the user may read this spelling's claims or delays, which are below `prefix`."""
        return self._namespace + prefix in (yield from self._readable(deadline))

    def forget_permissions(self) -> None:
        """After a denial, read no claims or delays that are optional, for a while."""
        known = _permitted(self._engine.writers, self._claims)
        known.prefixes = []
        known.until = self._engine.clock() + PERMISSIONS_S

    def others(self, deadline: float | None) -> Plan[list[bytes]]:
        """Return the whole prefixes of the other spellings' claims that the user may read."""
        readable = yield from self._readable(deadline)
        return [each for each in readable if CLAIMS in each and each != self._claims]

    def unclaimed(self, others: list[bytes], name: bytes) -> list[Condition]:
        """Return the conditions that an item has no claim below any of the prefixes `others`."""
        conditions = [lease_of(each + name) == 0 for each in others]
        if self._engine.namespace:
            for each in conditions:
                set_guard(each, b"")  # keeps the namespace off the key
        return conditions

    def read(self, draft: Draft, others: list[bytes], timeout: float | None) -> Plan[Reading]:
        """Run the reads of `draft`, and read the claims below `others` at the same revision."""
        request = Draft().then(*draft.request.success[:]).request
        if namespace := self._engine.namespace:
            namespace.enter_txn(request)
        request.success.extend(get(each, prefix=True) for each in others)
        engine = outside_namespace(self._engine)
        try:
            response = yield from engine.call(methods.REPEATABLE_TXN, request, timeout)
        except (errors.PermissionDenied, errors.TooManyOps):
            if not others:
                raise
            permitted = yield from self._probe(others, timeout)
            return (yield from self.read(draft, permitted if permitted != others else [], timeout))
        asked = len(draft.request.success)
        if namespace:
            for each in response.responses[:asked]:
                namespace.leave(each.response_range.kvs)
        if not (done := txn_result(request, response)):
            raise errors.DataLoss("the server has refused a read without a condition")
        results = [each for each in done.responses if isinstance(each, RangeResult)]
        claims = {
            claim.key.removeprefix(prefix): claim
            for prefix, found in zip(others, results[asked:], strict=True)
            for claim in found
            if claim.lease
        }
        return Reading(done.revision, results[:asked], others, claims)

    def _probe(self, others: list[bytes], timeout: float | None) -> Plan[list[bytes]]:
        """Return those of `others` that the server lets the user read, and forget the rest.

        This is for etcd, which may not tell a user whether auth is on.
        """
        denied = []
        for prefix in others:
            request = range_request(prefix, prefix=True, count_only=True)
            try:
                yield from outside_namespace(self._engine).call(methods.RANGE, request, timeout)
            except errors.PermissionDenied:
                denied.append(prefix)
        known = _permitted(self._engine.writers, self._claims)
        known.prefixes = [each for each in known.prefixes if each not in denied]
        return [each for each in others if each not in denied]

    def _readable(self, deadline: float | None) -> Plan[list[bytes]]:
        engine = self._engine
        known = _permitted(engine.writers, self._claims)
        if engine.clock() >= known.until:
            places = bookkeeping_prefixes(self._namespace + self._prefix)
            named = [each for each in places if not each.endswith(CLAIMS + b"/")]
            others = [each for each in named if CLAIMS in each and each != self._claims]
            own = [self._claims, self._namespace + DELAYS + self._prefix]
            known.prefixes = yield from readable(engine, own + others[:SPELLINGS_MAX], deadline)
            known.until = engine.clock() + PERMISSIONS_S
        return known.prefixes


def readable(engine: Engine, keys: list[bytes], deadline: float | None) -> Plan[list[bytes]]:
    """Return the whole `keys`, except those that the user's roles certainly forbid reading.

    Raises Unavailable.
    """
    # Work out the permission from the user's roles, because simply trying to read a key would
    # leave a denial in the server's audit log.
    user = engine.user()
    ranges = []
    try:
        if not (user and (yield from calls.auth_status(engine, bounded(engine, deadline))).enabled):
            return keys
        for role in (yield from calls.user_roles(engine, user, bounded(engine, deadline))):
            granted = yield from calls.permissions(engine, role, bounded(engine, deadline))
            ranges += [(first, end) for kind, first, end in granted if kind != "write"]
    except errors.Unavailable:
        raise
    except errors.EtcdError:  # such as Unimplemented
        return keys
    return [
        key
        for key in keys
        if any(first <= key and (key < end or end == FROM_KEY) for first, end in ranges)
    ]
