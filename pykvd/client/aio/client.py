"""The client for asyncio."""

from __future__ import annotations

import asyncio
from datetime import UTC
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, Unpack, overload

# Import these two modules now. The engine imports them only on first use, so that pykvctl starts
# sooner. But in a long-running program that late import could fail: when no file descriptors are
# left, while Python exits, or during a fork.
import pykvd.client.core.watch_multiplexer
import pykvd.common.etcd.errors  # noqa: F401
from pykvd.client.aio import dialling, functions, queues, recipes, schedules, stm
from pykvd.client.aio.admin import Auth, Cluster, Maintenance, Quotas
from pykvd.client.aio.lease import Lease
from pykvd.client.aio.renewing import Renewer
from pykvd.client.aio.runner import Runner
from pykvd.client.aio.scan import ScanIterator
from pykvd.client.aio.starting import AwaitableContext, AwaitableWatch
from pykvd.client.aio.watch import Watch
from pykvd.client.core.engine import DEFAULT_TIMEOUT
from pykvd.client.core.watching import ProgramWatcher
from pykvd.client.errors import LeaseNotFound
from pykvd.client.inputs import arguments, formats, requests
from pykvd.client.inputs import settings as setup  # the client has a method of that name
from pykvd.client.recipes.session import Session
from pykvd.client.recipes.stm import Memory
from pykvd.client.services import batches, calls, conditional, counters, leases, touching
from pykvd.client.txn import Draft
from pykvd.client.wire.endpoint import IN_PROCESS

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
    from datetime import datetime, timedelta, tzinfo

    from pykvd.client.aio.leading import Term
    from pykvd.client.aio.live import Mirror, Registration, Settings
    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan, Signal
    from pykvd.client.inputs.arguments import Data, HasId
    from pykvd.client.inputs.requests import Skip
    from pykvd.client.locks.acquisitions import OnLost
    from pykvd.client.options import RangeOptions
    from pykvd.client.recipes.mirror import OnChange
    from pykvd.client.recipes.stm import Isolation
    from pykvd.client.services.read_cache import ReadCache
    from pykvd.client.transport import AsyncTransport
    from pykvd.client.txn import Condition
    from pykvd.client.values import (
        DeleteResult,
        History,
        KeyValue,
        PrefixHistory,
        PutResult,
        RangeResult,
        RevertResult,
        TxnResult,
        UndoResult,
    )
    from pykvd.client.wire.limits import Times
    from pykvd.client.wire.tls import TLS
    from pykvd.common.clocks import Duration

T = TypeVar("T")
K = TypeVar("K", bound="Data")


class AsyncClient:
    """A client of the etcd v3 API, for coroutines of one event loop.

    Every call takes a `timeout` in seconds; without one it is the client's. Until then the call
    returns or raises; it is retried on other endpoints if that cannot apply a change twice. Keys
    and values are bytes or text (sent as UTF-8) and come back as bytes.
    """

    #: The cache for `get`; only `pykvd.open` sets one.
    _read_cache: ReadCache | None = None

    def __init__(
        self,
        endpoints: str | Iterable[str] = setup.DEFAULT_ENDPOINT,
        *,
        user: str | None = None,
        password: str | None = None,
        tls: TLS | None = None,
        timeout: Duration = DEFAULT_TIMEOUT,
        max_request_bytes: int = arguments.MAX_REQUEST_BYTES,
        sync_interval: Duration | None = None,
        wait_for_server: bool = False,
        times: Times | None = None,
        transport: AsyncTransport | None = None,
        tracing: bool = False,
    ) -> None:
        """Create a client; it connects with the first call.

        Args:
            endpoints: `host:port`, `https://host:port`, `unix:path`; several as a list or with
                commas. Calls use them in turn, and skip those that do not respond.
            user: the user to log in as; the login is renewed when necessary.
            password: of that user.
            tls: the CAs of the servers' certificates, and the client's own certificate.
            timeout: seconds for calls without a `timeout`.
            max_request_bytes: larger requests raise ValueError.
            sync_interval: seconds between updates of the endpoints from the cluster.
            wait_for_server: wait for the first response even if no server listens; by default that
                raises `Unavailable` at once. After the first response the client always waits.
            times: the dial and keepalive timeouts.
            transport: carries the calls instead of sockets (see `pykvd.client.transport`).
            tracing: make an OpenTelemetry span for each request, as the parent of the server's.

        """
        single = dialling.is_single(transport)
        names = [IN_PROCESS] if single else setup.parse_endpoints(endpoints, tls)
        setup.check_tls(tls)
        self._engine = setup.make_engine(
            names,
            user=user,
            password=password,
            timeout=timeout,
            max_request_bytes=max_request_bytes,
            sync_interval=sync_interval,
            wait_for_server=wait_for_server,
            signal=asyncio.Event,
            transport=transport,
            tracing=tracing,
            tls=tls,
        )
        dial = partial(dialling.dial, transport, tls, times)
        self._runner = Runner(dial, redials=transport is None, tracing=tracing)
        self._leases = Renewer(self._runner, leases.Keeper(self._engine))
        self.cluster = Cluster(self._runner, self._engine)
        """Lists, adds and removes members."""
        self.maintenance = Maintenance(self._runner, self._engine)
        """Status, alarms, snapshots and defragmentation."""
        self.quotas = Quotas(self._runner, self._engine)
        """Limits for prefixes."""
        self.auth = Auth(self._runner, self._engine)
        """Users, roles and permissions."""
        self._is_view = False

    @classmethod
    def from_env(cls, environ: Mapping[str, str] | None = None, **options: Any) -> Self:
        """Create a client from etcdctl's variables: `ETCDCTL_ENDPOINTS`, `ETCDCTL_USER`, ...

        `options` are those of the constructor, and win over the variables. Raises ValueError with
        the name of a variable that is wrong.
        """
        from pykvd.client.inputs.environment import client_arguments  # noqa: PLC0415 - starts sooner

        return cls(**client_arguments(environ) | options)

    def namespace(self, prefix: Data, *, any_prefix: bool = False) -> Self:
        """A view in which every key, lock and queue lies under `prefix`.

        It shares this client's connections and login; closing it does nothing. `cluster`,
        `maintenance`, `quotas`, `auth`, `leases` and `compact` still concern the whole cluster.

        Args:
            prefix: ends with a separator, as `/tenants/1/` does.
            any_prefix: allow a text such as `/tenants/1`, which also has the keys of `/tenants/10`.

        Raises:
            ValueError: a text ends with a letter or digit, and `any_prefix` is not given.

        """
        from pykvd.client.core.view import in_namespace  # noqa: PLC0415 - starts sooner

        if not arguments.flag("any_prefix", any_prefix):
            arguments.check_namespace("prefix", prefix)
        view = object.__new__(type(self))
        vars(view).update(vars(self), _engine=in_namespace(self._engine, prefix), _is_view=True)
        return view

    def __repr__(self) -> str:
        namespace = self._engine.namespace
        below = f", namespace {namespace.prefix!r}" if namespace else ""
        state = ", closed" if self.closed else ""
        return f"<{type(self).__name__} {self._place()}{below}{state}>"

    def _place(self) -> str:
        return str(self._engine.pool)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Cancel everything in progress; later calls raise ClientClosed.

        After `fork` it closes only the connections of the process that calls it.
        """
        if not self._is_view:
            await self._runner.end(self._close_now)

    async def _close_now(self) -> None:
        await self._runner.close(self._engine.shut_watches)
        await self._leases.close()

    @property
    def closed(self) -> bool:
        """Whether the client was closed."""
        return self._runner.closed

    @property
    def endpoints(self) -> list[str]:
        """The endpoints in use."""
        return self._engine.pool.endpoints

    async def sync_endpoints(self, *, timeout: Duration | None = None) -> list[str]:
        """Switch to the client URLs of all voting members, and return the endpoints in use.

        A client that uses TLS skips URLs with `http://`.
        """
        await self._runner.run(self._engine.sync(timeout))
        return self.endpoints

    # Keys.

    async def get(
        self,
        key: Data,
        *,
        revision: int = 0,
        serializable: bool = False,
        timeout: Duration | None = None,
    ) -> KeyValue | None:
        """Read a key; None if there is no such key.

        Args:
            key: the key.
            revision: as it was at this revision; 0 for now.
            serializable: read from the member's local state: faster, maybe outdated, needs no
                leader.
            timeout: seconds.

        """
        cache = None if self._runner.closed else self._read_cache
        if cache and (entry := cache.find(self._engine, key, revision, serializable, timeout)):
            return entry[0]
        request = requests.key_request(key, revision, serializable=serializable)
        read = cache.get if cache else calls.get
        return await self._runner.run(read(self._engine, request, timeout))

    @overload
    async def get_text(self, key: Data, *, timeout: Duration | None = None) -> str | None: ...
    @overload
    async def get_text(
        self, key: Data, default: T, *, timeout: Duration | None = None
    ) -> str | T: ...
    async def get_text(
        self, key: Data, default: object = None, *, timeout: Duration | None = None
    ) -> object:
        """The value of a key as text, or `default`; raises ValueError if it is not UTF-8."""
        return formats.text_of(await self.get(key, timeout=timeout), default)

    async def get_json(
        self, key: Data, default: Any = None, *, timeout: Duration | None = None
    ) -> Any:
        """The value of a key, parsed, or `default`; raises ValueError if it is not JSON."""
        return formats.json_of(await self.get(key, timeout=timeout), default)

    async def get_many(
        self, keys: Iterable[K], *, timeout: Duration | None = None
    ) -> dict[K, KeyValue]:
        """Read any number of keys, all as of one revision; `timeout` is for each request.

        Returns those that exist, in the order of `keys`, and each under the text or bytes given.
        """
        return await self._runner.run(batches.get_many(self._engine, keys, timeout))

    async def range(
        self,
        key: Data,
        end: Data | None = None,
        *,
        timeout: Duration | None = None,
        **options: Unpack[RangeOptions],
    ) -> RangeResult:
        """The keys from `key` up to `end`, or with a prefix, in one response (see `scan`).

        An empty `key` means the first key, an empty `end` the end of all keys.

        Args:
            key: the first key, or the prefix.
            end: the first key after the range.
            timeout: seconds.
            **options: `prefix`, `limit`, `sort_by` and the other `RangeOptions`.

        """
        request = requests.range_request(key, end, **options)
        return await self._runner.run(calls.range_(self._engine, request, timeout))

    async def count(
        self,
        key: Data,
        end: Data | None = None,
        *,
        prefix: bool = False,
        revision: int = 0,
        serializable: bool = False,
        timeout: Duration | None = None,
    ) -> int:
        """How many keys there are in a range."""
        request = requests.range_request(
            key,
            end,
            prefix=prefix,
            revision=revision,
            serializable=serializable,
            count_only=True,
        )
        result = await self._runner.run(calls.range_(self._engine, request, timeout))
        return result.count

    def scan(
        self,
        key: Data,
        end: Data | None = None,
        *,
        prefix: bool = False,
        revision: int = 0,
        serializable: bool = False,
        keys_only: bool = False,
        page_size: int = setup.PAGE_SIZE,
        timeout: Duration | None = None,
    ) -> AsyncIterator[KeyValue]:
        """The keys of a range one by one, read in pages, all as of one revision.

        Raises Compacted if that revision is compacted before the end is reached. After a failed or
        cancelled read, iterating again continues with the same page.
        """
        request = requests.range_request(
            key,
            end,
            prefix=prefix,
            revision=revision,
            serializable=serializable,
            keys_only=keys_only,
        )
        self._runner.check()
        return ScanIterator(self._runner, calls.Scan(self._engine, request, page_size, timeout))

    async def children(self, prefix: Data = "", *, timeout: Duration | None = None) -> list[bytes]:
        """One level below `prefix`, like the entries of a directory: `[b"app/a", b"app/db/"]`.

        An entry is a whole key, or ends with a slash and stands for all keys that begin so. Those
        are skipped, not read. The entries are sorted, and all as of one revision.

        Args:
            prefix: `app` and `app/` mean the same; empty for the top level.
            timeout: seconds for each request.

        """
        return await self._runner.run(calls.children(self._engine, prefix, timeout))

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        lease: HasId | int | None = None,
        ttl: Duration | None = None,
        prev_kv: bool = False,
        ignore_value: bool = False,
        ignore_lease: bool = False,
        timeout: Duration | None = None,
    ) -> PutResult:
        """Write a key.

        It is applied at most once. If the response is lost, the client retries until the timeout;
        against etcd it raises Unavailable with `maybe_applied` set.

        Args:
            key: the key.
            value: its value; empty with `ignore_value`.
            lease: the key is deleted when this lease ends.
            ttl: the key is deleted after this time, by a lease of its own. It is rounded up to
                whole seconds, and the least is 2 s. A later put without `ttl` or `ignore_lease`
                makes the key permanent.
            prev_kv: return the previous key and value.
            ignore_value: keep the present value.
            ignore_lease: keep the present lease.
            timeout: seconds.

        """
        request = requests.put_request(
            key,
            value,
            lease=lease,
            ttl=ttl,
            prev_kv=prev_kv,
            ignore_value=ignore_value,
            ignore_lease=ignore_lease,
        )
        if ttl is not None:
            return await self._runner.settle(calls.put(self._engine, request, timeout))
        return await self._runner.run(calls.put(self._engine, request, timeout))

    async def put_many(
        self,
        mapping: Mapping[K, Data],
        *,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> None:
        """Write any number of keys, in their order and in as few transactions as servers allow.

        With the servers' default limits, up to 4000 keys of together 1.3 MiB are one transaction,
        and so atomic. If a later transaction fails, the earlier ones stay: the error's `written`
        has their keys, and `maybe_written` those of a transaction whose outcome is unknown.

        Args:
            mapping: the keys and their values.
            ttl: as for `put`; the keys of one transaction share a lease.
            timeout: for each transaction.

        """
        await self._runner.settle(batches.put_many(self._engine, mapping, ttl, timeout))

    async def put_if_absent(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        lease: HasId | int | None = None,
        timeout: Duration | None = None,
    ) -> bool:
        """Write a key unless it exists, and say whether it wrote; the rest is as for `put`."""
        return await self.compare_and_swap(key, None, value, ttl=ttl, lease=lease, timeout=timeout)

    async def compare_and_swap(
        self,
        key: Data,
        expected: Data | KeyValue | None,
        value: Data,
        *,
        ttl: Duration | None = None,
        lease: HasId | int | None = None,
        timeout: Duration | None = None,
    ) -> bool:
        """Write a key if it is as expected, and say whether it wrote.

        The key keeps its lease, unless you pass `ttl` or `lease`; `lease=0` makes it permanent.

        Args:
            key: the key.
            expected: the value that it must have; or a result of `get`, and then the key must not
                have been written since; or None, and then it must not exist.
            value: its new value.
            ttl: as for `put`.
            lease: as for `put`.
            timeout: seconds.

        """
        plan = conditional.swap(self._engine, key, expected, value, lease, ttl, timeout)
        return await self._runner.settle(plan)

    async def ttl(self, key: Data, *, timeout: Duration | None = None) -> float | None:
        """The whole seconds until a key expires; `math.inf` if it never does, None if absent."""
        return await self._runner.run(conditional.time_left(self._engine, key, timeout))

    async def touch(self, key: Data, ttl: Duration, *, timeout: Duration | None = None) -> bool:
        """Let a key expire `ttl` from now, and say whether it exists.

        `ttl` is rounded up to whole seconds, and the least is 2 s. The key keeps whatever value it
        has, and gets a lease of its own. That is a write, which watches see. `math.inf` makes the
        key permanent.
        """
        return await self._runner.settle(touching.touch(self._engine, key, ttl, timeout))

    async def increment(
        self,
        key: Data,
        by: int = 1,
        ttl: Duration | None = None,
        *,
        timeout: Duration | None = None,
    ) -> int:
        """Add to the number in a key, and return the new number.

        The value is decimal text, and a missing key counts as 0. The key keeps its lease. The user
        needs the permissions to read and to write it.

        Args:
            key: the key.
            by: the amount; it may be negative.
            ttl: a key that this call creates is deleted after this many seconds.
            timeout: seconds.

        Raises:
            NotANumber: the key has another value, which stays.
            NumberOverflow: the sum does not fit into 64 bits with a sign.

        """
        plan = counters.increment(self._engine, key, by, ttl, timeout)
        return (await self._runner.settle(plan)).value

    async def put_json(
        self,
        key: Data,
        value: object,
        *,
        lease: HasId | int | None = None,
        ttl: Duration | None = None,
        prev_kv: bool = False,
        ignore_value: bool = False,
        ignore_lease: bool = False,
        timeout: Duration | None = None,
    ) -> PutResult:
        """Write a value, a dataclass or a pydantic model as JSON; the rest is as for `put`.

        With `ignore_value` the value must be None.
        """
        data = b"" if ignore_value and value is None else formats.as_json(value)
        return await self.put(
            key,
            data,
            lease=lease,
            ttl=ttl,
            prev_kv=prev_kv,
            ignore_value=ignore_value,
            ignore_lease=ignore_lease,
            timeout=timeout,
        )

    async def delete(
        self,
        key: Data,
        end: Data | None = None,
        *,
        prefix: bool = False,
        prev_kv: bool = False,
        timeout: Duration | None = None,
    ) -> DeleteResult:
        """Delete a key, a range or a prefix."""
        request = requests.delete_request(key, end, prefix=prefix, prev_kv=prev_kv)
        return await self._runner.run(calls.delete(self._engine, request, timeout))

    def txn(self) -> Txn:
        """A transaction: `.when(...)`, `.then(...)`, `.otherwise(...)`, `.commit()`."""
        return Txn(self._runner, self._engine)

    async def compact(
        self, revision: int, *, physical: bool = False, timeout: Duration | None = None
    ) -> None:
        """Compact the history before a revision; `physical` waits until the records are removed."""
        await self._runner.run(calls.compact(self._engine, revision, timeout, physical=physical))

    @overload
    async def history(
        self,
        key: Data,
        *,
        prefix: Literal[False] = False,
        limit: int = 0,
        timeout: Duration | None = None,
    ) -> History: ...
    @overload
    async def history(
        self, key: Data, *, prefix: Literal[True], limit: int = 0, timeout: Duration | None = None
    ) -> PrefixHistory: ...
    @overload
    async def history(
        self, key: Data, *, prefix: bool, limit: int = 0, timeout: Duration | None = None
    ) -> History | PrefixHistory: ...
    async def history(
        self, key: Data, *, prefix: bool = False, limit: int = 0, timeout: Duration | None = None
    ) -> History | PrefixHistory:
        """The changes of a key that are not compacted, or the newest `limit` of them.

        With `prefix`, one entry for each revision that changed keys which begin with `key`; that
        searches the history back to the oldest change that it returns, or all of it if there are
        fewer than `limit`. etcd does not know times. `timeout` is for each request.
        """
        from pykvd.client.history import history  # noqa: PLC0415 - starts sooner

        if arguments.flag("prefix", prefix):
            return await self._runner.run(history.prefix_history(self._engine, key, limit, timeout))
        return await self._runner.run(history.history(self._engine, key, limit, timeout))

    async def revert(
        self,
        prefix: Data,
        *,
        revision: int | None = None,
        at: datetime | timedelta | float | None = None,
        prune: bool = False,
        any_prefix: bool = False,
        dry_run: bool = False,
        timeout: Duration | None = None,
    ) -> RevertResult:
        """Give each key under a prefix the value that it had at `revision`, or at the time `at`.

        Good writes go back too. Keys that have a lease, or had one then, are skipped, with a
        RuntimeWarning if they differ. So is a key that another client changes during the call. Many
        keys take several transactions; after a failure, a note of the error has the call that does
        the rest.

        Args:
            prefix: what the keys begin with; empty for all keys.
            revision: the one before the first bad entry of `history` with `prefix`.
            at: instead, a time as for `revision_at`.
            prune: also delete the keys that did not exist then.
            any_prefix: let `/tenants/1` also change keys of `/tenants/10/`.
            dry_run: only return what would be done.
            timeout: for each request.

        Raises:
            Compacted: the target is compacted; `compact_revision` is the oldest available one.
            FutureRevision: the store has not reached the revision.
            Unimplemented: `at` was given, and the server is etcd.
            ValueError: the revert needs `any_prefix`, and has changed nothing. A dry run warns.

        """
        from pykvd.client.history.reverting import revert  # noqa: PLC0415 - starts sooner

        plan = revert(
            self._engine,
            prefix,
            revision,
            at,
            timeout,
            prune=prune,
            any_prefix=any_prefix,
            dry_run=dry_run,
        )
        return await self._runner.run(plan)

    async def undo(
        self,
        key: Data,
        *,
        prefix: bool = False,
        revision: int = 0,
        without_lease: bool = False,
        dry_run: bool = False,
        timeout: Duration | None = None,
    ) -> UndoResult:
        """Write back what a key held before its last change; a second `undo` redoes the change.

        After a `touch` that replaced an expiry, that is the last change of the value. One that gave
        a permanent key an expiry is undone itself, with a RuntimeWarning if it had another value.

        With `prefix`, undo a deletion of several keys that is the last change under the prefix, or
        the last one that emptied it. Keys that have changed since are skipped. If keys stay missing
        or values have changed, a RuntimeWarning names the `revert`; so does a note of a refusal.

        Args:
            key: the key, or the prefix.
            prefix: undo a deletion of all keys that begin with `key`.
            revision: with `prefix`, undo the deletions of this revision instead.
            without_lease: the keys become permanent. By default each gets its old lease; if that
                has ended, a key raises LeaseNotFound, and a prefix skips the key. In pykvd the
                lease of a `ttl` ends as soon as its key is deleted or written again.
            dry_run: only return what would be done.
            timeout: for each request.

        Raises:
            NothingToUndo: no such change is left in the history, or it may be everyday work; its
                `deletions` are for `revision`.
            Compacted: the earlier value is compacted.
            AmbiguousUndo: several deletions under the prefix could be meant; pass `revision`.
            KeyChanged: another client changed the key during the call, or all missing keys of the
                prefix were deleted again later.
            LeaseNotFound: the lease of the key has ended, or that of all missing keys.

        """
        from pykvd.client.history.undoing import Undo  # noqa: PLC0415 - starts sooner

        undo = Undo(self._engine, without_lease, dry_run, timeout)
        return await self._runner.run(undo.run_and_warn(key, revision, prefix=prefix))

    async def revision_at(
        self, time: datetime | timedelta | float, *, timeout: Duration | None = None
    ) -> int:
        """The store's revision as it was at `time`, or up to a second earlier.

        Pass it to `get(key, revision=...)` to read a key as it was then.

        Args:
            time: a `datetime`, which is local unless it has a time zone; a `timedelta` before now;
                or seconds since the epoch, as from `time.time()`.
            timeout: seconds.

        Raises:
            Compacted: that revision can no longer be read, or the server has no times that old.
            Unimplemented: the server is etcd.

        """
        from pykvd.client.history import history  # noqa: PLC0415 - starts sooner

        plan = history.revision_at(self._engine, history.nanoseconds(time), timeout)
        return await self._runner.run(plan)

    # Watches and leases.

    def watch(
        self,
        key: Data,
        end: Data | None = None,
        *,
        prefix: bool = False,
        start_revision: int = 0,
        prev_kv: bool = False,
        progress: bool = False,
        skip: Skip | Iterable[Skip] = (),
        patience: Duration | None = setup.RECONNECT_TIMEOUT_S,
        timeout: Duration | None = None,
    ) -> AwaitableWatch:
        """Changes of a key, a range or a prefix, from when it is awaited, entered or iterated.

        ```python
        async with client.watch("config/", prefix=True) as watch:
            async for event in watch:
                ...
        ```

        Args:
            key: the key, the first key, or the prefix.
            end: the first key after the range.
            prefix: all keys that begin with `key`.
            start_revision: from this revision on; 0 for changes from now on.
            prev_kv: events include the previous key and value.
            progress: let the watch's `revision` advance also while there are no events.
            skip: leave out `put` or `delete` events.
            patience: seconds without any server before it raises Unavailable; None for ever.
            timeout: seconds until the server has confirmed it.

        """
        request = requests.watch_request(
            key,
            end,
            prefix=prefix,
            start_revision=start_revision,
            prev_kv=prev_kv,
            progress=progress,
            skip=skip,
        )
        watcher = ProgramWatcher(self._engine, request, patience)
        deadline = self._engine.deadline(timeout)
        return AwaitableWatch(lambda: Watch.start(self._runner, watcher, deadline))

    def lease(
        self,
        ttl: Duration,
        *,
        id: int = 0,  # noqa: A002
        timeout: Duration | None = None,
    ) -> AwaitableContext[Lease]:
        """Grant a lease of `ttl` seconds (or the server's minimum), with an id if given.

        In a `with` block it is renewed, and revoked at the end.
        """
        plan = leases.grant(self._engine, ttl, id, timeout)
        return AwaitableContext(lambda: self._grant(plan))

    async def _grant(self, plan: Plan[tuple[int, int]]) -> Lease:
        asked = self._engine.clock()
        return self._lease(*await self._runner.run(plan), asked)

    async def existing_lease(self, id: int, *, timeout: Duration | None = None) -> Lease:  # noqa: A002
        """A lease that another client granted; raises LeaseNotFound."""
        number = arguments.lease(id, "id")
        asked = self._engine.clock()
        info = await self._runner.run(
            leases.time_to_live(self._engine, number, timeout, keys=False)
        )
        if info.ttl < 0:
            raise LeaseNotFound
        return self._lease(number, info.granted_ttl, asked + min(info.ttl - info.granted_ttl, 0))

    async def leases(self, *, timeout: Duration | None = None) -> list[int]:
        """The ids of all leases."""
        return await self._runner.run(leases.all_leases(self._engine, timeout))

    def _lease(self, lease_id: int, ttl: int, since: float) -> Lease:
        return Lease(self._runner, self._engine, self._leases, lease_id, ttl, since)

    def _session(self, ttl: Duration, lease: Lease | None = None) -> Session[Lease]:
        return Session(self._engine, ttl, lease, self._lease)

    # The recipes below (locks, elections, barriers) are compatible with etcd's Go client.

    def lock(
        self,
        name: Data,
        *,
        ttl: Duration = 60,
        lease: Lease | None = None,
        timeout: Duration | None = None,
        on_lost: OnLost = "raise",
        thread_local: bool = True,
    ) -> recipes.Lock:
        """A lock on `name`: `async with client.lock("locks/printer"):`.

        It uses `lease`, or its own lease, which is renewed while the lock is needed. If this
        process dies, the lock is free after `ttl` seconds; under `pykvd.open` within a second.
        `ttl` is rounded up to whole seconds, and the least is 2 s.

        The block raises TimeoutError if the lock is not free within `timeout` seconds. If the lock
        is lost before the block ends, `on_lost` says what its end does: `"raise"` LeaseLost,
        `"warn"` with LeaseLostWarning, or `"ignore"` it.

        `release` and the like apply to the acquisition of the task that calls them, and `held()`
        and `revision` also to an acquisition that the caller has inherited through `contextvars`.
        With `thread_local=False` they apply to this object's holder, for any caller: use
        that for calls from a pool.
        """
        session = self._session(ttl, lease)
        return recipes.Lock(self._runner, name, session, timeout, on_lost, thread_local)

    def semaphore(
        self,
        name: Data,
        n: int,
        *,
        ttl: Duration = 60,
        lease: Lease | None = None,
        timeout: Duration | None = None,
        on_lost: OnLost = "raise",
        thread_local: bool = True,
    ) -> recipes.Semaphore:
        """A lock on `name` that `n` callers hold at once, in the order in which they came.

        A caller whose `n` differs from that of the holders gets SemaphoreMismatch. The other
        arguments are as for `lock`.
        """
        session = self._session(ttl, lease)
        return recipes.Semaphore(n, self._runner, name, session, timeout, on_lost, thread_local)

    def election(
        self,
        name: Data,
        *,
        ttl: Duration = 60,
        lease: Lease | None = None,
        value: Data = b"",
        timeout: Duration | None = None,
        on_lost: OnLost = "warn",
        thread_local: bool = True,
    ) -> recipes.Election:
        """An election on `name`; `async with` campaigns with `value`, and resigns at the end.

        The other arguments are as for `lock`. By default a lost lead only warns, because a block
        that loops `while election.leading` ends that way.
        """
        session = self._session(ttl, lease)
        return recipes.Election(self._runner, name, session, value, timeout, on_lost, thread_local)

    async def lead(
        self,
        name: Data,
        work: Callable[[Term], Awaitable[T]],
        *,
        value: Data = b"",
        ttl: Duration = 10,
        grace: Duration | None = None,
    ) -> T:
        """Run `work` while this program leads the election `name`, and campaign again after a loss.

        The work is cancelled at once when leadership is lost, and `grace` seconds
        before its lease can expire on the servers. If the work returns while it leads, or raises,
        this resigns and passes on the result or the exception. Only an `Unavailable` that is not
        permanent, and is raised after the term has ended, is logged and starts the next campaign.

        Args:
            name: of the election.
            work: is called with a `Term` at each win.
            value: what others see of this leader.
            ttl: seconds after which another program leads if this one dies. It is rounded up, and
                the least is 2 s.
            grace: seconds that the work needs to stop; by default a quarter of `ttl`.

        """
        from pykvd.client.aio.leading import lead  # noqa: PLC0415 - starts sooner
        from pykvd.client.locks.leading import Leadership  # noqa: PLC0415

        if not callable(work):
            raise TypeError(f"work: expected a function, got {type(work).__name__}")
        leadership = Leadership(name, value, self._session(ttl), grace, self._leases.renewed_until)
        return await lead(self._runner, leadership, work)

    async def schedule(
        self,
        name: Data,
        when: Duration | str,
        function: Callable[[datetime, Condition], Awaitable[object]],
        *,
        tz: tzinfo = UTC,
        attempts: int | None = None,
        store_messages: bool = False,
        stop: Signal | None = None,
    ) -> None:
        """Run `function` once in each period, however many processes make this call.

        A new or changed cron expression first runs at its next match. Otherwise the present period
        runs at once if it has had no run; earlier periods are skipped. A run that raises is retried
        after pauses that double from 10 s; one whose process dies or lock is lost, without a pause.
        Outages and a full store are logged and outlasted; only permanent errors are raised.

        Args:
            name: of the schedule, whose keys are below it.
            when: a cron expression, such as `"0 3 * * *"` or `"@daily"`; or the length of a
                period, counted from 1970 in UTC, as a timedelta or in seconds.
            function: is called with the start of the period, and with a condition for transactions
                that holds while this run has the schedule's lock.
            tz: the time zone of the cron expression, and of the period's start.
            attempts: the most runs in one period, by all processes, including crashed runs.
            store_messages: store the message of a failed run's exception, not only its type.
            stop: an event that makes this call return. A run that has begun is finished first.

        """
        from pykvd.client.schedules.periods import Periods  # noqa: PLC0415 - starts sooner
        from pykvd.client.schedules.scheduling import TTL, Schedule  # noqa: PLC0415

        functions.check("function", function)
        schedule = Schedule(
            name,
            Periods(when, tz),
            attempts,
            self._session(TTL),
            stop,
            store_messages=store_messages,
        )
        await schedules.schedule(self._runner, schedule, function)

    def register(
        self, key: Data, value: Data = b"", *, ttl: Duration = 10, timeout: Duration | None = None
    ) -> AwaitableContext[Registration]:
        """Put a key that exists while this program lives, and is put again whenever it is gone.

        If the program dies, the key is deleted after `ttl` seconds; that is rounded up, and the
        least is 2 s. `timeout` is for the first put.
        """
        from pykvd.client.aio.live import Registration  # noqa: PLC0415 - starts sooner

        registration = Registration(self._runner, key, value, self._session(ttl))
        return AwaitableContext(lambda: registration.start(timeout))

    @overload
    def mirror(
        self,
        prefix: Data,
        *,
        on_change: OnChange | None = None,
        max_bytes: int = ...,
        timeout: Duration | None = None,
    ) -> AwaitableContext[Mirror[bytes]]: ...
    @overload
    def mirror(
        self,
        prefix: Data,
        *,
        decode: Callable[[bytes], T],
        on_change: OnChange | None = None,
        max_bytes: int = ...,
        timeout: Duration | None = None,
    ) -> AwaitableContext[Mirror[T]]: ...
    def mirror(
        self,
        prefix: Data,
        *,
        decode: Callable[[bytes], Any] = bytes,
        on_change: OnChange | None = None,
        max_bytes: int = setup.MIRROR_BYTES,
        timeout: Duration | None = None,
    ) -> AwaitableContext[Mirror[Any]]:
        """A local copy of the keys under `prefix`: a read-only mapping that follows their changes.

        Args:
            prefix: of the keys; the mapping has them without it, as text.
            decode: makes each value from its bytes, as `json.loads` does. If it raises, the mirror
                warns and keeps the key's last good value; without one, reading the key raises
                ValueError.
            on_change: is called on the loop with the differences of each revision.
            max_bytes: the most that keys and values may take, with 200 bytes more for each key.
                Above that, reading the mirror raises ResourceExhausted.
            timeout: seconds for each call of the first read.

        """
        from pykvd.client.aio.live import Mirror  # noqa: PLC0415 - starts sooner
        from pykvd.client.recipes.mirror import Replica  # noqa: PLC0415

        mirror = Mirror(self._runner, Replica(self._engine, prefix, decode, on_change, max_bytes))
        return AwaitableContext(lambda: mirror.start(timeout))

    def settings(
        self, prefix: Data, model: type[T], *, timeout: Duration | None = None
    ) -> AwaitableContext[Settings[T]]:
        """Live settings: a dataclass or pydantic model with one key for each field. Needs pydantic.

        Args:
            prefix: of the keys, which end with the fields' names; a `str` must not end in a letter
                or digit. A missing key has the field's default, and other keys are ignored. A value
                is plain text, or else JSON.
            model: the class of the settings.
            timeout: seconds for each request of the first read, and for finding older valid values.

        Raises:
            InvalidSettings: the keys do not fit the model, and no earlier valid values are stored.

        """
        from pykvd.client.aio.live import Settings  # noqa: PLC0415 - starts sooner
        from pykvd.client.settings.live import LiveSettings  # noqa: PLC0415

        live = Settings(self._runner, LiveSettings(self._engine, prefix, model))
        return AwaitableContext(lambda: live.start(timeout))

    def barrier(self, name: Data) -> recipes.Barrier:
        """A barrier on the key `name`."""
        return recipes.Barrier(self._runner, self._engine, name)

    def double_barrier(
        self,
        name: Data,
        count: int,
        *,
        ttl: Duration = 60,
        lease: Lease | None = None,
        thread_local: bool = True,
    ) -> recipes.DoubleBarrier:
        """A barrier that `count` clients enter and leave together; the rest is as for `lock`."""
        session = self._session(ttl, lease)
        return recipes.DoubleBarrier(self._runner, name, count, session, thread_local)

    def queue(self, name: Data, *, inbox: bool = False) -> queues.Queue:
        """A job queue, first in first out; its keys are under `name#/`.

        With `inbox`, each plain key under `name/` becomes a job with that name. This is for
        producers in other languages.
        """
        return queues.Queue(self._runner, self._engine, name, self._session, inbox=inbox)

    def priority_queue(self, name: Data, *, inbox: bool = False) -> queues.PriorityQueue:
        """A job queue by priority; for `inbox` see `queue`."""
        return queues.PriorityQueue(self._runner, self._engine, name, self._session, inbox=inbox)

    async def stm(
        self,
        function: Callable[[stm.STM], Awaitable[T]],
        *,
        isolation: Isolation = "serializable_snapshot",
        prefetch: Iterable[Data] = (),
        timeout: Duration | None = None,
    ) -> T:
        """Await a function whose reads and writes become one transaction, and return its result.

        It is called again whenever another client changed what it has read or written, or the
        revision that it reads is compacted.

        Args:
            function: reads and writes with its argument, and has no other effects.
            isolation: which changes of others it may see (see `pykvd.client.Isolation`).
            prefetch: keys that it always reads, to be read in one request.
            timeout: seconds for each request; the runs together have no limit.

        """
        if not callable(function):
            raise TypeError(f"function: expected one, got {type(function).__name__}")
        memory = Memory(self._engine, isolation, prefetch, timeout)
        return await stm.run(self._runner, memory, function)


class Txn(Draft):
    """A transaction that can be committed; made by `AsyncClient.txn`."""

    _engine: Engine

    def __init__(self, runner: Runner, engine: Engine) -> None:
        super().__init__()
        self._runner = runner
        self._engine = engine

    async def commit(self, *, timeout: Duration | None = None) -> TxnResult:
        """Commit the transaction; as with `put`, it may be retried but is applied at most once."""
        return await self._runner.run(self._commit(self._engine, timeout))
