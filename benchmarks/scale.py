"""Calls among many leases, permissions and watches: one member's CPU time for a call.

The keys of different leases are interleaved, as those of services that register in one directory.
Calls about leases are made 20 at a time, the others one at a time.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from random import Random

import click
import uvloop
from google.protobuf.message import Message

from benchmarks.closed_loop import close_all
from benchmarks.command import Measurement, amount, only
from benchmarks.connection import Connection, call, connect
from benchmarks.errors import CallError
from benchmarks.headers import Method
from benchmarks.messages import framed
from benchmarks.report import CPU, Readings
from benchmarks.servers import Server, lone_server
from benchmarks.steady import Stream
from benchmarks.workloads.auth import PASSWORD, ROLE, USER, enable_auth
from pykvd.common.etcd.keyrange import prefix_end
from pykvd.pb import rpc_pb2 as rpc
from pykvd.pb.auth_pb2 import Permission

_TXN_KEYS = 128
_AT_ONCE = 20
_CALLS = 200
#: A row's cost includes the commit that follows it.
_COMMIT_SECONDS = 0.3

#: A row's label, the number of its calls, and the work that makes them.
Jobs = AsyncIterator[tuple[str, int, Awaitable[object]]]


class _Caller:
    """Makes unary calls on a connection, as the user of a token."""

    def __init__(self, connection: Connection, token: str = "") -> None:
        self.connection = connection
        self._token = token

    async def ask(self, path: str, request: Message) -> bytes:
        """Return the response of a method of the package `etcdserverpb`."""
        method = Method(f"/etcdserverpb.{path}", "127.0.0.1", token=self._token)
        return await call(self.connection, method, framed(request))

    async def ask_all(
        self, path: str, requests: Iterable[Message], check: Callable[[bytes], object] = len
    ) -> None:
        """Send the requests, several at a time, and give each response to `check`."""
        waiting = iter(requests)

        async def work() -> None:
            for request in waiting:
                check(await self.ask(path, request))

        await asyncio.gather(*(work() for _ in range(_AT_ONCE)))

    async def log_in(self, user: str) -> "_Caller":
        """Return a caller with the token of a user."""
        request = rpc.AuthenticateRequest(name=user, password=PASSWORD)
        response = rpc.AuthenticateResponse.FromString(await self.ask("Auth/Authenticate", request))
        return _Caller(self.connection, response.token)


async def _leases(_server: Server, caller: _Caller, count: int) -> Jobs:
    for leases, size in ((1 + count // 2, 10), (1 + count // 10, 100), (1, 10 * count)):
        ids = range(1, leases + 1)
        grants = (rpc.LeaseGrantRequest(ID=each, TTL=3600) for each in ids)
        await caller.ask_all("Lease/LeaseGrant", grants)
        await caller.ask_all("KV/Txn", _attachments([*ids] * size))

        def check(response: bytes, size: int = size) -> None:
            if len(rpc.LeaseTimeToLiveResponse.FromString(response).keys) != size:
                raise CallError("a lease has lost keys")

        lists = [rpc.LeaseTimeToLiveRequest(ID=each, keys=True) for each in ids] * 5
        listing = caller.ask_all("Lease/LeaseTimeToLive", lists, check)
        yield f"list the {size:,} keys of a lease", len(lists), listing
        revokes = (rpc.LeaseRevokeRequest(ID=each) for each in ids)
        revoking = caller.ask_all("Lease/LeaseRevoke", revokes)
        yield f"revoke a lease with {size:,} keys", leases, revoking


def _attachments(leases: list[int]) -> Iterable[rpc.TxnRequest]:
    """Transactions that put a random key for each item of `leases`."""
    random = Random(len(leases))
    for start in range(0, len(leases), _TXN_KEYS):
        request = rpc.TxnRequest()
        for lease in leases[start : start + _TXN_KEYS]:
            key = b"/services/%016x" % random.getrandbits(64)
            request.success.add(request_put=rpc.PutRequest(key=key, lease=lease))
        yield request


def _grant(role: str, prefix: bytes) -> rpc.AuthRoleGrantPermissionRequest:
    permission = Permission(permType=Permission.READWRITE, key=prefix, range_end=prefix_end(prefix))
    return rpc.AuthRoleGrantPermissionRequest(name=role, perm=permission)


async def _permissions(server: Server, caller: _Caller, count: int) -> Jobs:
    await enable_auth(server.client_port)
    root = await caller.log_in("root")
    await root.ask("Auth/RoleAdd", rpc.AuthRoleAddRequest(name="other"))
    grants = (_grant(ROLE, b"t/%d/" % number) for number in range(count))
    await root.ask_all("Auth/RoleGrantPermission", grants)
    writer = await caller.log_in(USER)

    async def grant_and_put(times: int) -> None:
        for _ in range(times):
            await root.ask("Auth/RoleGrantPermission", _grant("other", b"other/"))
            await writer.ask("KV/Put", rpc.PutRequest(key=b"t/0/key", value=b"value"))

    await grant_and_put(1)
    label = f"grant to another role, then put with {count:,} permissions"
    yield label, _CALLS // 2, grant_and_put(_CALLS // 2)


async def _watches(_server: Server, caller: _Caller, count: int) -> Jobs:
    stream = Stream(caller.connection, Method("/etcdserverpb.Watch/Watch", "127.0.0.1"))
    for length in range(1, count + 1):
        prefix = b"w" * length + b"/"
        create = rpc.WatchCreateRequest(key=prefix, range_end=prefix_end(prefix))
        stream.send(rpc.WatchRequest(create_request=create))
        await stream.receive()

    async def put() -> None:
        for _ in range(_CALLS):
            await caller.ask("KV/Put", rpc.PutRequest(key=prefix + b"key", value=b"value"))
            _, response = await stream.receive()
            if not rpc.WatchResponse.FromString(response).events:
                raise CallError("a watcher got something else than its event")

    yield f"put beside {count:,} watched prefixes of different lengths", _CALLS, put()


_SCENES = {"leases": _leases, "permissions": _permissions, "watches": _watches}


async def _measure(server: Server, scene: str, count: int) -> dict[str, float]:
    """Return the microseconds of a call, by row."""
    found = {}
    connection = await connect(server.client_port)
    try:
        async for label, calls, work in _SCENES[scene](server, _Caller(connection), count):
            await asyncio.sleep(_COMMIT_SECONDS)
            before = server.cpu_seconds()
            await work
            await asyncio.sleep(_COMMIT_SECONDS)
            found[label] = (server.cpu_seconds() - before) / calls * 1e6
    finally:
        close_all([connection])
        await connection.closed.wait()
    return found


@click.command("scale", Measurement, help=__doc__, side_by_side=True)
@only(_SCENES)
@amount("--count", 2000, "Permissions and prefixes; the largest lease has ten times as many keys.")
def command(name: str, rows: list[str], count: int) -> Readings:
    for scene in rows:
        with lone_server(name) as server:
            found = uvloop.run(_measure(server, scene, count))
        for label, microseconds in found.items():
            yield label, {CPU: microseconds}
