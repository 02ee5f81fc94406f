"""What the recipes share: reading, committing, and waiting for events.

A call that has begun to wait outlasts any outage, until its deadline: its watches resume, and it
retries its further requests with `through_outages`.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

from pykvd.client import errors
from pykvd.client.core import methods, retry
from pykvd.client.core.misuse import quoted
from pykvd.client.core.steps import Pause
from pykvd.client.core.watching import Watcher
from pykvd.client.inputs import requests
from pykvd.client.services import expiring
from pykvd.client.services.cancellation import bounded
from pykvd.client.txn import txn_result
from pykvd.client.values import KeyValue, PutResult, RangeResult

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.txn import Draft
    from pykvd.client.values import Event, TxnResult
    from pykvd.pb import rpc_pb2 as rpc

T = TypeVar("T")

_TRANSIENT: Final = (
    errors.Unavailable,
    errors.NoSpace,
    errors.TooManyRequests,
    errors.Cancelled,
    errors.Compacted,
    errors.LeaseLost,
    errors.LeaseNotFound,
)


def is_transient(error: BaseException) -> bool:
    """Whether a retry may succeed without a change to the program or to its permissions."""
    return isinstance(error, _TRANSIENT) and not isinstance(error, errors.PermanentlyUnavailable)


def through_outages(
    engine: Engine,
    request: Callable[[], Plan[T]],
    deadline: float | None,
    waits: Callable[[], bool] = lambda: True,
) -> Plan[T]:
    """Retry a request while no server responds and `waits()` is true.

    Raises DeadlineExceeded at the deadline. A write that may have been applied is not retried: its
    error is raised, as is a permanent error.
    """
    while True:
        try:
            return (yield from request())
        except errors.PermanentlyUnavailable:
            raise
        except errors.Unavailable as error:
            if error.maybe_applied or not waits():
                raise
            if deadline is not None and engine.clock() >= deadline:
                raise errors.DeadlineExceeded(error.message) from None
        yield Pause(retry.PAUSE_MIN)


def read(
    engine: Engine, request: rpc.RangeRequest, deadline: float | None = None
) -> Plan[RangeResult]:
    """Read a range."""
    timeout = bounded(engine, deadline)
    return RangeResult.of((yield from engine.call(methods.RANGE, request, timeout)))


def commit(
    engine: Engine,
    draft: Draft,
    timeout: float | None = None,
    *,
    guarded: bool = False,
    in_doubt: Callable[[], None] | None = None,
) -> Plan[TxnResult]:
    """Send a transaction and return its result.

    `guarded` says that the transaction does nothing the second time, so that it may be retried; for
    `in_doubt` see `Engine.call`.
    """
    method = methods.GUARDED_TXN if guarded else methods.TXN
    response = yield from engine.call(method, draft.request, timeout, in_doubt=in_doubt)
    return txn_result(draft.request, response)


def commit_spare(engine: Engine, draft: Draft, timeout: float | None) -> Plan[TxnResult]:
    """Commit a write that workers need even when a quota is full; its puts may have a `ttl`."""
    request = draft.request
    response = yield from expiring.write(engine, methods.TXN, request, timeout, spare_room=True)
    return txn_result(request, response)


def first_event(
    engine: Engine,
    request: rpc.WatchCreateRequest,
    deadline: float | None,
    missed: str,
    wanted: Callable[[Event], bool] = lambda _: True,
) -> Plan[Event]:
    """Wait for a `wanted` event; raises Compacted, and at the deadline TimeoutError(missed)."""
    watcher = Watcher(engine, request, None)
    try:
        while not (events := list(filter(wanted, (yield from watcher.fill(deadline))))):
            pass
        return events[0]
    except errors.EtcdError:
        raise
    except TimeoutError:
        raise TimeoutError(missed) from None
    finally:
        watcher.close()


def until_deleted(
    engine: Engine,
    key: bytes,
    revision: int,
    deadline: float | None,
    missed: str = "others were first until the deadline",
) -> Plan[None]:
    """Wait for the deletion, at or after a revision, of a key that was put before it.

    Raises:
        TimeoutError: with the text `missed`, at the deadline.

    """
    while True:
        request = requests.watch_request(key, start_revision=revision, skip="put")
        try:
            yield from first_event(engine, request, deadline, missed)
        except errors.Compacted:
            # The awaited deletion may lie in the compacted history, so read whether the key still
            # exists.
            reading = partial(read, engine, requests.range_request(key), deadline)
            found = yield from through_outages(engine, reading, deadline)
            pair = only(found)
            if pair is not None and pair.create_revision < revision:
                revision = found.revision + 1
                continue
        return


def first_created(prefix: bytes) -> rpc.RangeRequest:
    """Build the request that reads the oldest key with a prefix."""
    return requests.range_request(prefix, prefix=True, sort_by="create_revision", limit=1)


def blocks(key: bytes) -> str:
    """Return the phrase "the key ... blocks it" for the message of a wait that is held up."""
    return f"the key {quoted(key)} blocks it"


def only(result: RangeResult) -> KeyValue | None:
    """The first key of a result, if there is one."""
    return result.kvs[0] if result.kvs else None


def pair_of(response: object) -> KeyValue | None:
    """The key that a get has found, or that a put has replaced."""
    if isinstance(response, PutResult):
        return response.previous
    assert isinstance(response, RangeResult)
    return only(response)
