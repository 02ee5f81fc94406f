"""Transactions that read like Python.

```python
client.txn().when(version("k") == 0).then(put("k", "v")).otherwise(get("k")).commit()
```

The functions here make conditions (`version`, `create_revision`, `mod_revision`, `value` and
`lease_of` with `==`, `!=`, `<`, `>`) and operations (`get`, `put`, `delete`, `nested`); their
arguments are those of the client's methods of the same name, and are checked like them.
"""

from __future__ import annotations

import copy
from operator import methodcaller
from typing import TYPE_CHECKING, Final, NamedTuple, NoReturn, Self

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.engine import prefix_of
from pykvd.client.core.misuse import quoted
from pykvd.client.core.origins import companion_of, guarded_key, origin_of, resolved, set_origin
from pykvd.client.core.steps import mapped
from pykvd.client.inputs import arguments, requests
from pykvd.client.services import expiring
from pykvd.client.values import TxnResult
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.inputs.arguments import Data, HasId
    from pykvd.client.inputs.requests import SortBy
    from pykvd.common.clocks import Duration

Condition = rpc.Compare
"""A comparison, as `version(key) == 0` makes it."""
Operation = rpc.RequestOp
"""An operation of a transaction, made by `put(key, value)` for example."""

_FIELDS: Final = {
    rpc.Compare.VERSION: "version",
    rpc.Compare.CREATE: "create_revision",
    rpc.Compare.MOD: "mod_revision",
    rpc.Compare.LEASE: "lease",
}
_RESPONSES: Final[dict[str | None, str]] = {
    f"request_{kind}": f"response_{kind}" for kind in ("range", "put", "delete_range", "txn")
}
_is_read: Final = methodcaller("HasField", "request_range")


def _refuse_truth_test(_: Condition) -> NoReturn:
    raise TypeError(
        "a condition has no truth value in Python: give it to txn().when(), and join several with "
        "commas instead of `and`; for what the client knows, test lock.locked or election.leading"
    )


# Patch the generated class: programs use conditions as messages, and a message class cannot have
# subclasses.
Condition.__bool__ = _refuse_truth_test  # type: ignore[attr-defined]


class Operand:
    """One side of a comparison; compare it with a number (or, for `value`, with data)."""

    __slots__ = ("_end", "_key", "_target")
    __hash__ = None  # type: ignore[assignment]

    def __init__(
        self, target: rpc.Compare.CompareTarget, key: Data, end: Data | None, *, prefix: bool
    ) -> None:
        self._target = target
        self._key, self._end = requests.span(key, end, prefix=prefix)

    def __repr__(self) -> str:
        return f"<Operand {_FIELDS.get(self._target, 'value')} of {self._key!r}>"

    def __eq__(self, other: Data | HasId | int) -> Condition:  # type: ignore[override]
        return self._compare(rpc.Compare.EQUAL, other)

    def __ne__(self, other: Data | HasId | int) -> Condition:  # type: ignore[override]
        return self._compare(rpc.Compare.NOT_EQUAL, other)

    def __lt__(self, other: Data | HasId | int) -> Condition:
        return self._compare(rpc.Compare.LESS, other)

    def __gt__(self, other: Data | HasId | int) -> Condition:
        return self._compare(rpc.Compare.GREATER, other)

    def _compare(self, result: rpc.Compare.CompareResult, other: object) -> Condition:
        condition = rpc.Compare(result=result, target=self._target, key=self._key)
        if self._end:  # setting a field takes time even if it gets its default
            condition.range_end = self._end
        field = _FIELDS.get(self._target)
        if field is None:
            condition.value = arguments.data("value", other)
        elif field == "lease":
            condition.lease = arguments.lease(other)
        else:
            setattr(condition, field, arguments.integer(field, other))
        return condition


def version(key: Data, end: Data | None = None, *, prefix: bool = False) -> Operand:
    """How often the key was put since it was created; 0 if it does not exist.

    Over a range or prefix the condition has to hold for every key.
    """
    return Operand(rpc.Compare.VERSION, key, end, prefix=prefix)


def create_revision(key: Data, end: Data | None = None, *, prefix: bool = False) -> Operand:
    """The revision that created the key; 0 if it does not exist."""
    return Operand(rpc.Compare.CREATE, key, end, prefix=prefix)


def mod_revision(key: Data, end: Data | None = None, *, prefix: bool = False) -> Operand:
    """The revision that changed the key last; 0 if it does not exist."""
    return Operand(rpc.Compare.MOD, key, end, prefix=prefix)


def value(key: Data, end: Data | None = None, *, prefix: bool = False) -> Operand:
    """The key's value, compared as bytes; no comparison holds for a key that does not exist."""
    return Operand(rpc.Compare.VALUE, key, end, prefix=prefix)


def never(key: Data) -> Condition:
    """A condition that does not hold, whatever happens to the key."""
    return create_revision(key) > arguments.INT64_MAX


def lease_of(key: Data, end: Data | None = None, *, prefix: bool = False) -> Operand:
    """The lease that the key is attached to; 0 for none."""
    return Operand(rpc.Compare.LEASE, key, end, prefix=prefix)


def get(
    key: Data,
    end: Data | None = None,
    *,
    prefix: bool = False,
    limit: int = 0,
    revision: int = 0,
    sort_by: SortBy | None = None,
    descending: bool = False,
    serializable: bool = False,
    keys_only: bool = False,
    count_only: bool = False,
) -> Operation:
    """Read a key, a range or a prefix; its response is a RangeResult."""
    # Only the exact defaults take the fast path, so that `range_request` refuses wrong types.
    is_one_key = end is None and prefix is False
    is_unsorted = sort_by is None and descending is False
    is_complete = keys_only is False and count_only is False and type(limit) is int and not limit
    if is_one_key and is_unsorted and is_complete:
        one = requests.key_request(key, revision, serializable=serializable)
        return rpc.RequestOp(request_range=one)
    request = requests.range_request(
        key,
        end,
        prefix=prefix,
        limit=limit,
        revision=revision,
        sort_by=sort_by,
        descending=descending,
        serializable=serializable,
        keys_only=keys_only,
        count_only=count_only,
    )
    return rpc.RequestOp(request_range=request)


def put(
    key: Data,
    value: Data,
    *,
    lease: HasId | int | None = None,
    ttl: Duration | None = None,
    prev_kv: bool = False,
    ignore_value: bool = False,
    ignore_lease: bool = False,
) -> Operation:
    """Put a key; its response is a PutResult."""
    request = requests.put_request(
        key,
        value,
        lease=lease,
        ttl=ttl,
        prev_kv=prev_kv,
        ignore_value=ignore_value,
        ignore_lease=ignore_lease,
    )
    return rpc.RequestOp(request_put=request)


def delete(
    key: Data, end: Data | None = None, *, prefix: bool = False, prev_kv: bool = False
) -> Operation:
    """Delete a key, a range or a prefix; its response is a DeleteResult."""
    request = requests.delete_request(key, end, prefix=prefix, prev_kv=prev_kv)
    return rpc.RequestOp(request_delete_range=request)


def nested(txn: Draft) -> Operation:
    """A transaction inside of another of the same namespace; its response is a TxnResult."""
    request = txn.request
    operation = rpc.RequestOp(request_txn=request)
    has_keys = request.success or request.failure or not all(map(guarded_key, request.compare))
    if has_keys and (namespace := txn._namespace()) is not None:
        set_origin(operation, namespace)
    return operation


class ItemPut(NamedTuple):
    """The put of a job, made by a queue's `put_operation`; use it like any operation."""

    key: bytes
    """The key that the job gets."""
    operation: Operation
    """A nested transaction that puts the item, so its response is a TxnResult."""
    namespace: bytes = b""
    """The namespace prefix of the queue's client, which alone may commit the operation."""


class Draft:
    """A transaction that is being written; every method returns the draft, for chaining.

    `nested` takes a draft. The drafts of `Client.txn` and `AsyncClient.txn` can also be committed.
    Extending a draft whose writes were committed raises RuntimeError.
    """

    _engine: Engine | None = None
    #: For a transaction that was not made by a client's `txn()`: its namespace (key prefix),
    #: adopted from the first of its operations that was made in one.
    _adopted: bytes | None = None
    _is_committed = False

    def __init__(self) -> None:
        self.request = rpc.TxnRequest()
        """The protobuf message that a commit sends."""

    def __repr__(self) -> str:
        request = self.request
        branches = f"then {len(request.success)}, otherwise {len(request.failure)}"
        return f"<{type(self).__name__} when {len(request.compare)}, {branches}>"

    def __bool__(self) -> NoReturn:
        raise TypeError("a transaction has no truth value: test the result of its commit()")

    def when(self, *conditions: Condition) -> Self:
        """Add conditions, which all have to hold."""
        self._refuse_repeat()
        for item in conditions:
            if not isinstance(item, rpc.Compare):
                raise TypeError(f"when: expected a condition, got {type(item).__name__}")
        self.request.compare.extend(conditions)
        self.request.compare.extend(
            each for each in map(companion_of, conditions) if each is not None
        )
        return self

    def then(self, *operations: Operation | ItemPut) -> Self:
        """Add operations for the case that the conditions hold."""
        self.request.success.extend(self._operations("then", operations))
        return self

    def otherwise(self, *operations: Operation | ItemPut) -> Self:
        """Add operations for the case that the conditions do not hold."""
        self.request.failure.extend(self._operations("otherwise", operations))
        return self

    def _operations(self, field: str, given: tuple[Operation | ItemPut, ...]) -> list[Operation]:
        self._refuse_repeat()
        found = []
        for item in given:
            if isinstance(item, rpc.RequestOp):
                if item.HasField("request_txn"):
                    self._check_origin(origin_of(item))
                found.append(item)
            elif type(item) is ItemPut:
                if self._engine and item.namespace != prefix_of(self._engine):
                    raise ValueError(f"{field}: the queue of {item.key!r} is in another namespace")
                self._check_origin(item.namespace)
                found.append(item.operation)
            else:
                raise TypeError(f"{field}: expected an operation, got {type(item).__name__}")
        return found

    def _namespace(self) -> bytes | None:
        return prefix_of(self._engine) if self._engine else self._adopted

    def _check_origin(self, origin: bytes | None) -> None:
        if (own := self._namespace()) is None:
            self._adopted = origin
        elif origin is not None and origin != own:
            raise ValueError(
                f"a nested transaction is of the namespace {quoted(origin)}, but its keys would be "
                f"used in {quoted(own)}: make both transactions from the same namespace"
            )

    def _refuse_repeat(self) -> None:
        if self._is_committed and not reads_only(self.request):
            raise RuntimeError(
                "a transaction that is extended after its commit would repeat its earlier writes: "
                "call txn() anew for each commit"
            )
        self._is_committed = False

    def _commit(self, engine: Engine, timeout: Duration | None) -> Plan[TxnResult]:
        # Send a copy, because the program may add to this transaction before the response comes. A
        # client in a namespace still needs the hidden fields that record each operation's namespace
        # (see `origins`), so its copy keeps them.
        if engine.namespace:
            request = rpc.TxnRequest()
            request.CopyFrom(self.request)
        else:
            request = resolved(self.request)
        self._is_committed = True
        return commit(engine, request, timeout)


def reads_only(request: rpc.TxnRequest) -> bool:
    """Whether neither branch of a Txn can change anything, so that it may be retried."""
    return all(map(_is_read, request.success[:])) and all(map(_is_read, request.failure[:]))


def commit(engine: Engine, request: rpc.TxnRequest, timeout: Duration | None) -> Plan[TxnResult]:
    """Commit a transaction."""
    method = methods.REPEATABLE_TXN if reads_only(request) else methods.TXN
    if any(map(requests.ttl_of, requests.puts_of(request))):
        plan = expiring.write(engine, method, copy.deepcopy(request), timeout)
    else:
        plan = engine.call(method, request, timeout)
    return mapped(plan, lambda response: txn_result(request, response))


def txn_result(request: rpc.TxnRequest, answer: rpc.TxnResponse) -> TxnResult:
    """Convert a Txn's response; raises DataLoss unless it has a result for each operation."""
    # A transaction without comparisons cannot fail.
    asked = request.success if answer.succeeded or not request.compare else request.failure
    kinds = [_RESPONSES.get(operation.WhichOneof("request")) for operation in asked[:]]
    if [each.WhichOneof("response") for each in answer.responses[:]] != kinds:
        raise errors.DataLoss("the server's answer does not belong to the transaction")
    return TxnResult.of(answer)
