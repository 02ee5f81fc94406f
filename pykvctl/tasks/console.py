"""The console in front of any server: the pages and the JSON gateway on a local port.

Every call is forwarded unchanged to the server over gRPC, which may be a real etcd. The address has
a secret part, so that neither other users of this machine nor foreign pages can use the client's
certificate. Users log in on the page; the user of the command line is not used.
"""

from __future__ import annotations

import asyncio
import json
import secrets
import time
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from pykvd.api.console.address import QUEUES, ROOT
from pykvd.api.console.files import console_routes
from pykvd.api.gateway import Gateway
from pykvd.api.gateway.errors import error_response
from pykvd.api.gateway.routes import ROUTES, find_method
from pykvd.api.http import queues
from pykvd.client.transport import CallError
from pykvd.common.status import Code
from pykvd.config.sizes import json_bytes
from pykvd.doctor.verdict import judge
from pykvd.net.http import Application, Exchange, Handler, Head, HttpLimits, HttpServer, Response
from pykvd.net.http.hosts import LOCALHOST, Hosts
from pykvd.net.http.message import JSON, method_not_allowed
from pykvd.net.http.tasks import async_handler
from pykvd.net.transport import AsyncStream, Call, StreamHandler, UnaryHandler, async_stream
from pykvd.net.transport import Server as Listener
from pykvd.net.transport.statistics import Counters

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from pykvd.client.transport import AsyncStream as FarStream
    from pykvd.client.transport import AsyncTransport, Metadata
    from pykvd.doctor.facts import Facts

HOST: Final = "127.0.0.1"
#: Longest time that a unary call may take, in seconds; a defragmentation may take as long.
CALL_TIMEOUT_S: Final = 600.0
#: The largest request that the console forwards, in bytes; the server has a limit of its own.
MESSAGE_BYTES: Final = 16 << 20
#: Metadata that tells the server, as grpc-gateway does, not to take the client certificate for the
#: identity of the user.
_VIA_GATEWAY: Final = ("grpcgateway-accept", "*/*")


class Relay:
    """Handles the JSON gateway's methods by forwarding each call to the first reachable server."""

    def __init__(self, transports: Sequence[AsyncTransport]) -> None:
        self._transports = list(transports)
        self._tasks: set[asyncio.Task[None]] = set()
        self.unary: dict[str, UnaryHandler] = {}
        self.streams: dict[str, StreamHandler] = {}
        for service, name in ROUTES.values():
            method = find_method(service, name)
            path = f"/{service}/{name}"
            if method.client_streaming or method.server_streaming:
                self.streams[path] = async_stream(partial(self._stream, path))
            else:
                self.unary[path] = self.handler(path)

    def handler(self, path: str) -> UnaryHandler:
        """Return a handler that forwards calls of the unary gRPC method `path` to the server.

        The method need not be one of the JSON gateway's.
        """
        return partial(self._unary, path)

    def _unary(self, path: str, call: Call, payload: bytes) -> None:
        task = asyncio.get_running_loop().create_task(self._pass_on(path, call, payload))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

        def give_up() -> None:
            task.cancel()

        call.on_done = give_up

    async def _pass_on(self, path: str, call: Call, payload: bytes) -> None:
        metadata = _metadata(call.metadata)
        for left in reversed(range(len(self._transports))):
            deadline = time.monotonic() + CALL_TIMEOUT_S
            try:
                reply = await self._transports[0].unary(path, payload, deadline, metadata)
            except CallError as error:
                if error.sent or not left:
                    call.fail(error.code, error.message)
                    return
                self._transports.append(self._transports.pop(0))
            else:
                call.reply(reply)
                return

    async def _stream(self, path: str, near: AsyncStream) -> None:
        deadline = time.monotonic() + CALL_TIMEOUT_S
        far = await self._transports[0].stream(path, deadline, _metadata(near.metadata))
        sending = asyncio.get_running_loop().create_task(_send(near, far))
        try:
            while (message := await far.receive()) is not None:
                await near.send(message)
        finally:
            sending.cancel()
            far.close()


async def _send(near: AsyncStream, far: FarStream) -> None:
    """Forward each request as it arrives.

    The gateway half-closes a stream together with the last request of a body, and never on a
    WebSocket that may bring more.
    """
    async for message in near:
        far.send(message, last=near.exhausted)


def _metadata(given: Mapping[str, str | bytes]) -> Metadata:
    token = given.get("authorization")
    return (("token", token), _VIA_GATEWAY) if isinstance(token, str) else (_VIA_GATEWAY,)


class LocalConsole:
    """Serves the console on a port of this machine until it is closed.

    `examine` collects the facts for `/doctor` with a token, which may be empty; it blocks.
    """

    def __init__(
        self, transports: Sequence[AsyncTransport], examine: Callable[[str], Facts]
    ) -> None:
        relay = Relay(transports)
        secret = f"/{secrets.token_urlsafe(16)}"
        self._gateway = Gateway(
            relay.unary, relay.streams, max_message_bytes=MESSAGE_BYTES, counters=Counters()
        )
        served = self._gateway.routes() | console_routes(local=True)
        served["/doctor"] = async_handler(partial(_doctor, examine))
        served[QUEUES] = async_handler(partial(queues.answer, relay.handler))
        routes = {secret + path: _below(secret, handler) for path, handler in served.items()}
        limits = HttpLimits(max_body_bytes=json_bytes(MESSAGE_BYTES))
        self._http = HttpServer(
            Application(routes, hosts=Hosts((HOST, LOCALHOST))), _refusal, limits
        )
        self._listener = Listener(unary={}, streams={}, http=self._http)
        self._path = secret + ROOT

    async def listen(self, port: int) -> str:
        """Open the port, 0 for a free one; returns the console's address. Raises OSError."""
        _, number = await self._listener.listen_tcp(HOST, port)
        return f"http://{HOST}:{number}{self._path}"

    async def close(self) -> None:
        """Close the console's port, its connections and its gateway."""
        await self._listener.close()
        await self._http.close()
        self._gateway.close()


async def _doctor(examine: Callable[[str], Facts], exchange: Exchange) -> Response:
    if exchange.head.method != "GET":
        return method_not_allowed("GET")
    facts = await asyncio.to_thread(examine, exchange.head.headers.get("authorization", ""))
    body = json.dumps(judge(facts).value()).encode()
    return Response(200, (("Content-Type", JSON), ("Cache-Control", "no-store")), body)


def _below(root: str, handler: Handler) -> Handler:
    """Serve the paths below `root` with `handler`, which sees them without that prefix."""

    def handle(exchange: Exchange) -> None:
        path = exchange.head.path.removeprefix(root)
        exchange.head = replace(exchange.head, path=path)
        handler(exchange)

    return handle


def _refusal(status: int, message: str, _head: Head | None) -> Response:
    return error_response(Code.INVALID_ARGUMENT, message, status=status)
