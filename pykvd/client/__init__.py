"""A client of the etcd v3 API: `Client` for blocking code, `AsyncClient` for asyncio.

```python
from pykvd.client import Client, get, put, version

with Client("127.0.0.1:2379") as client:
    client.put("greeting", "hello")
    print(client.get("greeting").value)
    client.txn().when(version("k") == 0).then(put("k", "v")).otherwise(get("k")).commit()
```

It works with pykvd and with etcd. Both clients have the same methods; those of `AsyncClient` are
awaited. Failures are the exceptions of `pykvd.client.errors`. `docs/client.md` is the guide.

Inside, `inputs` checks arguments. `services` and `core` decide what to send, without any I/O, and
`sync` and `aio` send it. `history` reads and undoes past changes, `settings` has the live settings,
and `schedules` runs functions periodically. `runtime` has the threads and the handling of forks.
`transport` is the interface of transports, and `wire` implements it on sockets.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pykvd.client.aio.client import AsyncClient
    from pykvd.client.aio.leading import Term as AsyncTerm
    from pykvd.client.aio.lease import Lease as AsyncLease
    from pykvd.client.aio.live import Mirror as AsyncMirror
    from pykvd.client.aio.live import Registration as AsyncRegistration
    from pykvd.client.aio.live import Settings as AsyncSettings
    from pykvd.client.aio.queues import Claim as AsyncClaim
    from pykvd.client.aio.queues import Job as AsyncJob
    from pykvd.client.aio.queues import PriorityQueue as AsyncPriorityQueue
    from pykvd.client.aio.queues import Queue as AsyncQueue
    from pykvd.client.aio.recipes import Barrier as AsyncBarrier
    from pykvd.client.aio.recipes import DoubleBarrier as AsyncDoubleBarrier
    from pykvd.client.aio.recipes import Election as AsyncElection
    from pykvd.client.aio.recipes import Lock as AsyncLock
    from pykvd.client.aio.recipes import Semaphore as AsyncSemaphore
    from pykvd.client.aio.stm import STM as AsyncSTM  # noqa: N811
    from pykvd.client.aio.watch import Watch as AsyncWatch
    from pykvd.client.errors import (
        AmbiguousUndo,
        AuthFailed,
        ClientClosed,
        Compacted,
        DeadlineExceeded,
        ElectionNoLeader,
        ElectionNotLeader,
        EtcdError,
        FutureRevision,
        GiveUp,
        InvalidSettings,
        JobFailed,
        JobNotFound,
        KeyChanged,
        KeyExists,
        LeaseLost,
        LeaseLostWarning,
        LeaseNotFound,
        NameConflict,
        NotANumber,
        NothingToUndo,
        NumberOverflow,
        PermanentlyUnavailable,
        PermissionDenied,
        QueueEmpty,
        Retry,
        SemaphoreMismatch,
        SessionExpired,
        StoreRolledBack,
        TooManyClients,
        Unavailable,
    )
    from pykvd.client.recipes.mirror import Change
    from pykvd.client.recipes.stm import Isolation
    from pykvd.client.sync.client import Client
    from pykvd.client.sync.leading import Term
    from pykvd.client.sync.lease import Lease
    from pykvd.client.sync.live import Mirror, Registration, Settings
    from pykvd.client.sync.queues import Claim, Job, PriorityQueue, Queue
    from pykvd.client.sync.recipes import (
        Barrier,
        DoubleBarrier,
        Election,
        Lock,
        Semaphore,
    )
    from pykvd.client.sync.stm import STM
    from pykvd.client.sync.watch import Watch
    from pykvd.client.txn import (
        create_revision,
        delete,
        get,
        lease_of,
        mod_revision,
        nested,
        put,
        value,
        version,
    )
    from pykvd.client.values import (
        DeadLetter,
        DeleteResult,
        Deletion,
        Event,
        History,
        KeyChange,
        KeyValue,
        PrefixChange,
        PrefixHistory,
        PutResult,
        RangeResult,
        Restore,
        RevertResult,
        TxnResult,
        UndoResult,
    )
    from pykvd.client.wire.limits import Times
    from pykvd.client.wire.tls import TLS

__all__ = [
    "STM",
    "TLS",
    "AmbiguousUndo",
    "AsyncBarrier",
    "AsyncClaim",
    "AsyncClient",
    "AsyncDoubleBarrier",
    "AsyncElection",
    "AsyncJob",
    "AsyncLease",
    "AsyncLock",
    "AsyncMirror",
    "AsyncPriorityQueue",
    "AsyncQueue",
    "AsyncRegistration",
    "AsyncSTM",
    "AsyncSemaphore",
    "AsyncSettings",
    "AsyncTerm",
    "AsyncWatch",
    "AuthFailed",
    "Barrier",
    "Change",
    "Claim",
    "Client",
    "ClientClosed",
    "Compacted",
    "DeadLetter",
    "DeadlineExceeded",
    "DeleteResult",
    "Deletion",
    "DoubleBarrier",
    "Election",
    "ElectionNoLeader",
    "ElectionNotLeader",
    "EtcdError",
    "Event",
    "FutureRevision",
    "GiveUp",
    "History",
    "InvalidSettings",
    "Isolation",
    "Job",
    "JobFailed",
    "JobNotFound",
    "KeyChange",
    "KeyChanged",
    "KeyExists",
    "KeyValue",
    "Lease",
    "LeaseLost",
    "LeaseLostWarning",
    "LeaseNotFound",
    "Lock",
    "Mirror",
    "NameConflict",
    "NotANumber",
    "NothingToUndo",
    "NumberOverflow",
    "PermanentlyUnavailable",
    "PermissionDenied",
    "PrefixChange",
    "PrefixHistory",
    "PriorityQueue",
    "PutResult",
    "Queue",
    "QueueEmpty",
    "RangeResult",
    "Registration",
    "Restore",
    "Retry",
    "RevertResult",
    "Semaphore",
    "SemaphoreMismatch",
    "SessionExpired",
    "Settings",
    "StoreRolledBack",
    "Term",
    "Times",
    "TooManyClients",
    "TxnResult",
    "Unavailable",
    "UndoResult",
    "Watch",
    "create_revision",
    "delete",
    "get",
    "lease_of",
    "mod_revision",
    "nested",
    "put",
    "value",
    "version",
]

_HOMES = {
    "Restore": "values",
    "RevertResult": "values",
    "STM": "sync.stm",
    "TLS": "wire.tls",
    "AmbiguousUndo": "errors",
    "AsyncBarrier": "aio.recipes:Barrier",
    "AsyncClaim": "aio.queues:Claim",
    "AsyncClient": "aio.client",
    "AsyncDoubleBarrier": "aio.recipes:DoubleBarrier",
    "AsyncElection": "aio.recipes:Election",
    "AsyncJob": "aio.queues:Job",
    "AsyncLease": "aio.lease:Lease",
    "AsyncLock": "aio.recipes:Lock",
    "AsyncMirror": "aio.live:Mirror",
    "AsyncPriorityQueue": "aio.queues:PriorityQueue",
    "AsyncQueue": "aio.queues:Queue",
    "AsyncRegistration": "aio.live:Registration",
    "AsyncSTM": "aio.stm:STM",
    "AsyncSemaphore": "aio.recipes:Semaphore",
    "AsyncSettings": "aio.live:Settings",
    "AsyncTerm": "aio.leading:Term",
    "AsyncWatch": "aio.watch:Watch",
    "AuthFailed": "errors",
    "Barrier": "sync.recipes",
    "Change": "recipes.mirror",
    "Claim": "sync.queues",
    "Client": "sync.client",
    "ClientClosed": "errors",
    "Compacted": "errors",
    "DeadlineExceeded": "errors",
    "DeadLetter": "values",
    "DeleteResult": "values",
    "Deletion": "values",
    "DoubleBarrier": "sync.recipes",
    "Election": "sync.recipes",
    "ElectionNoLeader": "errors",
    "ElectionNotLeader": "errors",
    "EtcdError": "errors",
    "Event": "values",
    "FutureRevision": "errors",
    "History": "values",
    "Isolation": "recipes.stm",
    "KeyChange": "values",
    "KeyChanged": "errors",
    "KeyExists": "errors",
    "InvalidSettings": "errors",
    "Job": "sync.queues",
    "JobFailed": "errors",
    "JobNotFound": "errors",
    "KeyValue": "values",
    "Lease": "sync.lease",
    "LeaseLost": "errors",
    "LeaseLostWarning": "errors",
    "LeaseNotFound": "errors",
    "NotANumber": "errors",
    "NothingToUndo": "errors",
    "NumberOverflow": "errors",
    "Lock": "sync.recipes",
    "Mirror": "sync.live",
    "PermanentlyUnavailable": "errors",
    "PermissionDenied": "errors",
    "PrefixChange": "values",
    "PrefixHistory": "values",
    "PriorityQueue": "sync.queues",
    "PutResult": "values",
    "Queue": "sync.queues",
    "QueueEmpty": "errors",
    "RangeResult": "values",
    "Retry": "errors",
    "Registration": "sync.live",
    "Semaphore": "sync.recipes",
    "NameConflict": "errors",
    "SemaphoreMismatch": "errors",
    "SessionExpired": "errors",
    "Settings": "sync.live",
    "StoreRolledBack": "errors",
    "Term": "sync.leading",
    "Times": "wire.limits",
    "TooManyClients": "errors",
    "TxnResult": "values",
    "Unavailable": "errors",
    "UndoResult": "values",
    "Watch": "sync.watch",
    "create_revision": "txn",
    "delete": "txn",
    "GiveUp": "errors",
    "get": "txn",
    "lease_of": "txn",
    "mod_revision": "txn",
    "nested": "txn",
    "put": "txn",
    "value": "txn",
    "version": "txn",
}
"""The module of each name, and the name there if it differs."""


def _load(name: str) -> object:
    """Import a name when it is first used: most programs need only a few."""
    from pykvd.common.lazy import load  # noqa: PLC0415 - as cheap as can be

    module, _, attribute = _HOMES.get(name, name).partition(":")
    try:
        found = load(f"{__name__}.{module}", attribute or name if name in _HOMES else "")
    except ModuleNotFoundError as error:
        if error.name != f"{__name__}.{name}":
            raise
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}") from None
    globals()[name] = found
    return found


# Hide `__getattr__` from type checkers, which would then accept any name.
if not TYPE_CHECKING:
    __getattr__ = _load


def __dir__() -> list[str]:
    return [*__all__, "__doc__", "__file__", "__name__", "__path__"]
