"""The greedy clients of `benchmarks.neighbours`: each writes its data, then overloads a member."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from itertools import repeat
from pathlib import Path
from typing import Any, TypeVar

import grpc
from google.protobuf.message import Message

from benchmarks.connection import call, connect
from benchmarks.headers import Method as Headers
from benchmarks.messages import framed
from pykvd.common.etcd import methods
from pykvd.common.etcd.methods import Method
from pykvd.net.tls.self_signed import KeyPair
from pykvd.pb import rpc_pb2 as rpc

T = TypeVar("T")

#: Seconds of a load that has no end of its own.
LOAD_SECONDS = 3.0
_LEASES = 100_000
_TRIAL_LEASES = 3000
_TTL = 3
_TIMEOUT_SECONDS = 60.0
_OPTIONS = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0)]


class Link:
    """A connection of its own to one member. Replies stay serialized.

    With `tls` it goes to that port with that certificate and CA; `port` is then for preparations.
    """

    def __init__(self, port: int, tls: tuple[int, KeyPair, Path] | None = None) -> None:
        self.port = port
        #: Failed calls of the load.
        self.errors = 0
        options = [*_OPTIONS, ("grpc.use_local_subchannel_pool", 1)]
        if tls:
            own, key = Path(tls[1].certificate).read_bytes(), Path(tls[1].key).read_bytes()
            credentials = grpc.ssl_channel_credentials(tls[2].read_bytes(), key, own)
            self.channel = grpc.aio.secure_channel(f"127.0.0.1:{tls[0]}", credentials, options)
        else:
            self.channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}", options)

    async def call(self, method: Method[Any, Any], request: Message) -> bytes:
        """Make a unary call. Raises `grpc.RpcError`."""
        send: Any = self.channel.unary_unary(method.path)
        reply: bytes = await send(request.SerializeToString(), timeout=_TIMEOUT_SECONDS)
        return reply

    async def fill(self, prefix: bytes, count: int, size: int) -> None:
        """Write `count` keys with values of `size` bytes."""

        def some(first: int) -> Awaitable[bytes]:
            keys = (b"%s%08d" % (prefix, number) for number in range(first, first + 100))
            puts = (rpc.PutRequest(key=key, value=bytes(size)) for key in keys)
            request = rpc.TxnRequest(success=(rpc.RequestOp(request_put=put) for put in puts))
            return self.call(methods.TXN, request)

        await _in_parallel(4, range(0, count, 100), some)


Begin = Callable[[], Awaitable[None]]
"""Reports that the data is ready, and returns when the measurement has begun."""


async def _in_parallel(
    callers: int, jobs: Iterable[T], work: Callable[[T], Awaitable[object]]
) -> None:
    left = iter(jobs)

    async def caller() -> None:
        for job in left:
            await work(job)

    async with asyncio.TaskGroup() as group:
        for _ in range(callers):
            group.create_task(caller())


async def _repeat(link: Link, callers: int, method: Method[Any, Any], request: Message) -> None:
    """Have each caller send the request again and again, for LOAD_SECONDS."""

    async def once(_: None) -> None:
        try:
            await link.call(method, request)
        except grpc.RpcError:
            link.errors += 1
            await asyncio.sleep(0.1)

    with suppress(TimeoutError):
        async with asyncio.timeout(LOAD_SECONDS):
            await _in_parallel(callers, repeat(None), once)


async def lists(link: Link, begin: Begin) -> None:
    """List 50 MB in a loop."""
    await link.fill(b"list/", 10_000, 5000)
    await begin()
    await _repeat(link, 20, methods.RANGE, rpc.RangeRequest(key=b"list/", range_end=b"list0"))


async def puts(link: Link, begin: Begin) -> None:
    """Keep 2000 Puts of 100 kB in flight."""
    await begin()
    await _repeat(link, 2000, methods.PUT, rpc.PutRequest(key=b"large", value=bytes(100_000)))


async def burst(link: Link, begin: Begin) -> None:
    """Send 1000 Puts of 100 kB at once, and wait for all."""
    await begin()
    request = rpc.PutRequest(key=b"large", value=bytes(100_000))
    calls = (link.call(methods.PUT, request) for _ in range(1000))
    answers = await asyncio.gather(*calls, return_exceptions=True)
    link.errors += sum(not isinstance(each, bytes) for each in answers)


async def watches(link: Link, begin: Begin) -> None:
    """Start 1000 watches from revision 1, over 5000 revisions of 1 kB."""
    changes = (rpc.PutRequest(key=b"w/%d" % (n % 100), value=bytes(1000)) for n in range(5000))
    await _in_parallel(50, changes, lambda request: link.call(methods.PUT, request))
    create = rpc.WatchCreateRequest(key=b"w/", range_end=b"w0", start_revision=1)
    requests = [rpc.WatchRequest(create_request=create).SerializeToString()] * 100

    async def follow(_: int) -> None:
        watch: Any = link.channel.stream_stream(methods.WATCH.path)
        with suppress(grpc.RpcError):
            async for _ in watch(iter(requests), timeout=LOAD_SECONDS):
                pass

    await begin()
    await _in_parallel(10, range(10), follow)


async def leases(link: Link, begin: Begin) -> float:
    """Let 100 000 leases end at once; returns how late the key of the next lease is deleted."""
    connection, headers = await connect(link.port), Headers(methods.LEASE_GRANT.path, "127.0.0.1")

    def grant(ttl: float) -> Awaitable[bytes]:
        return call(connection, headers, framed(rpc.LeaseGrantRequest(TTL=max(2, round(ttl)))))

    started = time.monotonic()
    await _in_parallel(200, repeat(3600, _TRIAL_LEASES), grant)
    end = time.monotonic() + (time.monotonic() - started) * _LEASES / _TRIAL_LEASES * 1.1 + 2
    await _in_parallel(200, range(_LEASES), lambda _: grant(end - time.monotonic()))
    await asyncio.sleep(end - 1 - time.monotonic())
    await begin()
    lease = rpc.LeaseGrantResponse.FromString(await grant(_TTL)).ID
    due = time.monotonic() + _TTL
    connection.close()
    await link.call(methods.PUT, rpc.PutRequest(key=b"lock", lease=lease))
    read = rpc.RangeRequest(key=b"lock")
    while time.monotonic() < due + 2 * LOAD_SECONDS:
        if not rpc.RangeResponse.FromString(await link.call(methods.RANGE, read)).count:
            break
        await asyncio.sleep(0.1)
    return max(0.0, time.monotonic() - due)


async def delete(link: Link, begin: Begin) -> None:
    """Delete 300 000 keys with one request."""
    await link.fill(b"d/", 300_000, 50)
    await begin()
    with suppress(grpc.RpcError):  # a member that is short of CPU may answer with a timeout
        await link.call(methods.DELETE_RANGE, rpc.DeleteRangeRequest(key=b"d/", range_end=b"d0"))
    await asyncio.sleep(1)


#: In the order in which they run on one cluster: the watches need a short history.
LOADS: dict[str, Callable[[Link, Begin], Awaitable[float | None]]] = {
    "watches": watches,
    "lists": lists,
    "puts": puts,
    "delete": delete,
    "leases": leases,
    "burst": burst,
}
