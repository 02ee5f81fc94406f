"""A gRPC server that stands in for a cluster, and combines equal requests of its clients."""

from __future__ import annotations

import asyncio
import json
import socket
from typing import TYPE_CHECKING, Final, Self

from pykvd.api.v3.decode import decode
from pykvd.api.v3.lazy import HEALTH, HEALTH_WATCH, add_concurrency_services
from pykvd.api.v3.reflection import ReflectionService
from pykvd.api.v3.tasks import CallTasks
from pykvd.client.core.namespace import Namespace
from pykvd.common import clocks
from pykvd.common.etcd import methods
from pykvd.common.etcd.errors import Code, Failure, RpcError
from pykvd.net.transport import Server as Listener
from pykvd.net.transport import async_stream
from pykvd.net.transport.budget import MemoryBudget
from pykvd.pb import migration_pb2, pykvd_pb2, quota_pb2
from pykvd.pb import rpc_pb2 as rpc
from pykvd.proxy.auth_watch import AuthWatch
from pykvd.proxy.cache import Cache, Query
from pykvd.proxy.history import EventHistory
from pykvd.proxy.leases import Leases
from pykvd.proxy.namespace import WITHOUT_KEYS, outside
from pykvd.proxy.upstream import credentials_of, metadata_of
from pykvd.proxy.watches import ProxyWatches

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from pykvd.client.transport import Metadata
    from pykvd.common.clocks import Duration
    from pykvd.net.tls import TlsServer
    from pykvd.net.transport import AsyncStream, Call, StreamHandler, UnaryHandler
    from pykvd.net.transport.limits import Limits
    from pykvd.net.transport.service import Http
    from pykvd.proxy.upstream import Answer, Upstream

#: Seconds for which a stopping proxy lets calls finish: as long as a member with default settings
#: does.
GRACE_S: Final = 7.0
#: Seconds between two removals of the cache's expired responses.
EXPIRY_INTERVAL_S: Final = 0.5
#: All gRPC methods of etcd and of pykvd by path, each with whether its response is a stream.
_METHODS: Final = {
    f"/{service.full_name}/{method.name}": method.server_streaming
    for module in (rpc, pykvd_pb2, migration_pb2, quota_pb2)
    for service in module.DESCRIPTOR.services_by_name.values()
    for method in service.methods
} | {**dict.fromkeys(HEALTH, False), HEALTH_WATCH: True}


class GrpcProxy:
    """A gRPC proxy for a cluster, on the running event loop; it closes `upstream` when it ends.

    `namespace` is put before all keys. `advertised` replaces the members' addresses in member
    lists, and `registry` is the key under which the cluster's proxies register; either may be
    empty. With `in_order` no serializable read is older than what the proxy has answered before.
    """

    def __init__(
        self,
        upstream: Upstream,
        *,
        namespace: bytes = b"",
        advertised: str = "",
        registry: str = "",
        in_order: bool = False,
        http: Http | None = None,
        limits: Limits | None = None,
    ) -> None:
        self.upstream = upstream
        self.cache = Cache()
        self._expiry_timer: asyncio.TimerHandle | None = None
        self.namespace = Namespace(namespace)
        self.watches = ProxyWatches(upstream, self.namespace)
        self._auth_watch = AuthWatch(upstream, self.cache.clear)
        self._leases = Leases(upstream, self.namespace)
        self._advertised = advertised
        self._registry = registry
        self._in_order = in_order
        #: The newest revision in any response to a client. If the proxy keeps reads in order
        #: (`in_order`), it returns no older revision afterwards.
        self._newest = 0
        self._tasks = CallTasks()
        unary, streams = self._handlers()
        timeout = Failure.TIMEOUT.code, Failure.TIMEOUT.text
        self.listener = Listener(
            unary=unary,
            streams=streams,
            limits=limits,
            http=http,
            budget=MemoryBudget(),
            overdue=dict.fromkeys(unary.keys() - methods.REPEATABLE, timeout),
        )

    def __repr__(self) -> str:
        return f"<GrpcProxy to {self.upstream!r}>"

    def _handlers(self) -> tuple[dict[str, UnaryHandler], dict[str, StreamHandler]]:
        answers = {path: self._forward(path) for path, streams in _METHODS.items() if not streams}
        answers |= EventHistory(self.upstream, self.namespace).unary() | {
            methods.RANGE.path: self._range,
            methods.PUT.path: self._put,
            methods.DELETE_RANGE.path: self._delete_range,
            methods.TXN.path: self._txn,
            # Forward a compaction even if the proxy is limited to a namespace: history is
            # cluster-wide, and programs such as Kubernetes have to compact it.
            methods.COMPACT.path: self._clearing(self._pass(methods.COMPACT.path)),
            methods.LEASE_REVOKE.path: self._clearing(self._leases.revoke),
            methods.LEASE_TIME_TO_LIVE.path: self._leases.time_to_live,
            methods.LEASE_LEASES.path: self._leases.leases,
            methods.MEMBER_LIST.path: self._members,
            methods.ALARM.path: self._alarm,
            methods.AUTH_ENABLE.path: self._clearing(answers[methods.AUTH_ENABLE.path]),
        }
        unary = {path: self._answering(answer) for path, answer in answers.items()}
        streams: dict[str, StreamHandler] = {
            path: async_stream(self._relay(path)) for path, streams in _METHODS.items() if streams
        }
        streams[methods.WATCH.path] = self.watches.open
        streams[methods.LEASE_KEEP_ALIVE.path] = async_stream(self._leases.keep_alive)
        # The proxy runs locks and elections itself, because they consist of keys, which may need
        # the namespace's prefix.
        add_concurrency_services(unary, streams)
        return unary, streams | ReflectionService((*unary, *streams)).streams()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def listen(self, host: str, port: int, tls: TlsServer | None = None) -> int:
        """Serve clients; returns the port. Raises OSError."""
        return (await self.listener.listen_tcp(host, port, tls=tls))[1]

    async def close(self) -> None:
        """Let calls finish for up to 7 seconds, and end all connections on both sides."""
        await self.watches.report_progress()
        await self.listener.drain(GRACE_S)
        self.watches.close()
        self._leases.close()
        self._auth_watch.close()
        if self._expiry_timer:
            self._expiry_timer.cancel()
        await self.upstream.close()

    # The following methods serve the calls that the proxy forwards unchanged.

    def _check_passes(self, path: str) -> None:
        if self.namespace.prefix and path not in WITHOUT_KEYS:
            raise outside(path.rpartition("/")[2])

    def _pass(self, path: str) -> Answer:
        return lambda *call: self.upstream.unary(path, *call)

    def _forward(self, path: str) -> Answer:
        async def answer(payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
            self._check_passes(path)
            return await self.upstream.unary(path, payload, deadline, metadata)

        return answer

    def _clearing(self, inner: Answer) -> Answer:
        """Wrap a method that may change the result of any read, so that it clears the cache."""

        async def answer(payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
            try:
                reply = await inner(payload, deadline, metadata)
            finally:
                self.cache.clear()
            # Read the header by decoding the reply as a CompactionResponse, which has nothing else:
            # every response of the API begins with a header.
            self._wrote(rpc.CompactionResponse.FromString(reply).header)
            return reply

        return answer

    def _answering(self, answer: Answer) -> UnaryHandler:
        def handle(call: Call, payload: bytes) -> None:
            async def reply() -> None:
                call.reply(await answer(payload, call.deadline, metadata_of(call.metadata)))

            self._tasks.run_while_wanted(call, reply())

        return handle

    def _relay(self, path: str) -> Callable[[AsyncStream], Awaitable[None]]:
        async def relay(client: AsyncStream) -> None:
            request = await client.recv() or b""
            if path == methods.RANGE_STREAM.path:
                request = self._entered(request)
            else:
                self._check_passes(path)
            member = await self.upstream.stream(path, metadata_of(client.metadata))
            try:
                member.send(request, last=True)
                while (message := await member.receive()) is not None:
                    if path == methods.RANGE_STREAM.path and self.namespace.prefix:
                        part = rpc.RangeStreamResponse.FromString(message)
                        self.namespace.leave(part.range_response.kvs)
                        message = part.SerializeToString()
                    await client.send(message)
            finally:
                member.close()

        return relay

    def _entered(self, payload: bytes) -> bytes:
        request = decode(rpc.RangeRequest, payload)
        self.namespace.enter_range(request)
        return request.SerializeToString()

    # Keys

    async def _range(self, payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
        request = decode(rpc.RangeRequest, payload)
        self.namespace.enter_range(request)
        local, request.serializable = request.serializable, True
        query = Query.of(request, metadata)
        # A member checks the credentials of every read, so a read with credentials is never served
        # from the cache.
        cached = not credentials_of(metadata)
        writes = self.cache.writes
        known = self.cache.get(query, clocks.monotonic()) if local and cached else None
        if known and self._note_order(known):
            return known
        request.serializable = local
        answer = await self.upstream.unary(
            methods.RANGE.path, request.SerializeToString(), deadline, metadata
        )
        if not self._note_order(answer) and local:
            # This member is behind a response that the proxy has already given. Retry the read as
            # linearizable, so that no client sees time go back.
            request.serializable = False
            answer = await self.upstream.unary(
                methods.RANGE.path, request.SerializeToString(), deadline, metadata
            )
            self._note_order(answer)
        if self.namespace.prefix:
            response = rpc.RangeResponse.FromString(answer)
            self.namespace.leave(response.kvs)
            answer = response.SerializeToString()
        # Do not cache the response if a write ended during the read, because it may be outdated
        # already.
        if cached and writes == self.cache.writes:
            self.cache.put(query, request, answer, clocks.monotonic())
            self._auth_watch.start()
            if self._expiry_timer is None:
                self._expire_cache()
        return answer

    def _expire_cache(self) -> None:
        """Free expired responses, and repeat that until the cache is empty, even without reads."""
        self.cache.expire(clocks.monotonic())
        self._expiry_timer = None
        if self.cache:
            loop = asyncio.get_running_loop()
            self._expiry_timer = loop.call_later(EXPIRY_INTERVAL_S, self._expire_cache)

    def _note_order(self, answer: bytes) -> bool:
        """Return False if reads must be in order and this response is older than an earlier one.

        With `in_order` it also records the response's revision.
        """
        if not self._in_order:
            return True
        # Decoding with a message type that has only the header skips the keys, which is faster.
        revision = rpc.CompactionResponse.FromString(answer).header.revision
        known, self._newest = self._newest, max(self._newest, revision)
        return revision >= known

    async def _put(self, payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
        request = decode(rpc.PutRequest, payload)
        self.namespace.enter_put(request)
        try:
            answer = await self.upstream.unary(
                methods.PUT.path, request.SerializeToString(), deadline, metadata
            )
        finally:
            self.cache.forget(request.key)
        response = rpc.PutResponse.FromString(answer)
        self._wrote(response.header)
        if response.HasField("prev_kv"):
            self.namespace.leave([response.prev_kv])
        return response.SerializeToString()

    async def _delete_range(
        self, payload: bytes, deadline: float | None, metadata: Metadata
    ) -> bytes:
        request = decode(rpc.DeleteRangeRequest, payload)
        self.namespace.enter_range(request)
        try:
            answer = await self.upstream.unary(
                methods.DELETE_RANGE.path, request.SerializeToString(), deadline, metadata
            )
        finally:
            self.cache.forget(request.key, request.range_end)
        response = rpc.DeleteRangeResponse.FromString(answer)
        self._wrote(response.header)
        self.namespace.leave(response.prev_kvs)
        return response.SerializeToString()

    async def _txn(self, payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
        request = decode(rpc.TxnRequest, payload)
        self.namespace.enter_txn(request)
        try:
            answer = await self.upstream.unary(
                methods.TXN.path, request.SerializeToString(), deadline, metadata
            )
        finally:
            self._forget(request)
        response = rpc.TxnResponse.FromString(answer)
        self._wrote(response.header)
        self.namespace.leave_txn(response)
        return response.SerializeToString()

    def _forget(self, request: rpc.TxnRequest) -> None:
        for operation in (*request.success, *request.failure):
            match operation.WhichOneof("request"):
                case "request_put":
                    self.cache.forget(operation.request_put.key)
                case "request_delete_range":
                    deleted = operation.request_delete_range
                    self.cache.forget(deleted.key, deleted.range_end)
                case "request_txn":
                    self._forget(operation.request_txn)

    def _wrote(self, header: rpc.ResponseHeader) -> None:
        """Remember the newest revision written through the proxy; new watches begin after it."""
        self.watches.revision = max(self.watches.revision, header.revision)
        self._newest = max(self._newest, header.revision)

    # The cluster

    async def _alarm(self, payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
        if decode(rpc.AlarmRequest, payload).action != rpc.AlarmRequest.GET:
            self._check_passes(methods.ALARM.path)
        return await self.upstream.unary(methods.ALARM.path, payload, deadline, metadata)

    async def _members(self, payload: bytes, deadline: float | None, metadata: Metadata) -> bytes:
        """List the proxies instead of the members, so that clients do not bypass them."""
        answer = await self.upstream.unary(methods.MEMBER_LIST.path, payload, deadline, metadata)
        if not self._advertised:
            return answer
        response = rpc.MemberListResponse.FromString(answer)
        proxies = await self._registered(deadline, metadata) if self._registry else []
        response.ClearField("members")
        response.members.extend(
            proxies or [rpc.Member(name=socket.gethostname(), clientURLs=[self._advertised])]
        )
        return response.SerializeToString()

    async def _registered(self, deadline: float | None, metadata: Metadata) -> list[rpc.Member]:
        prefix = self._registry.encode() + b"/"
        request = rpc.RangeRequest(key=prefix, range_end=prefix[:-1] + b"0")
        try:
            answer = await self.upstream.unary(
                methods.RANGE.path, request.SerializeToString(), deadline, metadata
            )
        except RpcError as error:
            if error.code == Code.PERMISSION_DENIED:
                # Return no proxies instead of failing: every user may list the members, but not
                # every user may read the keys under which the proxies register.
                return []
            raise
        found = []
        for pair in rpc.RangeResponse.FromString(answer).kvs:
            try:
                fields = json.loads(pair.value)
                name = json.loads(fields["Metadata"])["name"]
                found.append(rpc.Member(name=str(name), clientURLs=[str(fields["Addr"])]))
            except (ValueError, KeyError, TypeError):
                continue
        return found

    async def probe(self, seconds: Duration) -> str:
        """Read a key through the cluster; returns why that fails, or an empty text."""
        request = rpc.RangeRequest(key=b"a")
        try:
            async with asyncio.timeout(clocks.in_seconds(seconds)):
                await self.upstream.unary(methods.RANGE.path, request.SerializeToString())
        except TimeoutError:
            return "GET ERROR:context deadline exceeded"
        except RpcError as error:
            # A refusal for lack of permission counts as healthy, because a member checks
            # permissions only after the quorum has confirmed the read.
            refused = Failure.of(error) in {Failure.USER_EMPTY, Failure.PERMISSION_DENIED}
            return "" if refused else f"GET ERROR:{error.message}"
        return ""
