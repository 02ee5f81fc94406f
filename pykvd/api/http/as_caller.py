"""Runs code of the client library inside a member, as the user who sent an HTTP request.

Each call of that code goes to the ordinary gRPC handlers, with the request's token. So that user's
permissions and quotas apply, and the audit log names that user.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, TypeVar

from pykvd.api.v3.calls import LocalCall
from pykvd.client.aio.runner import Runner
from pykvd.client.inputs import arguments
from pykvd.client.inputs.settings import make_engine
from pykvd.client.transport import CallError
from pykvd.common.status import DEADLINE, Code, RpcError

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.transport import AsyncStream, Metadata
    from pykvd.net.http import Exchange
    from pykvd.net.transport import UnaryHandler

    #: A function that returns the handler for the path of a gRPC method.
    Handlers = Callable[[str], UnaryHandler]

T = TypeVar("T")

#: The timeout of each call, in seconds.
TIMEOUT_S: Final = 10.0


async def run_as_caller(
    handlers: Handlers, exchange: Exchange, plan: Callable[[Engine], Plan[T]]
) -> T:
    """Run a plan that opens no stream with a new client, and return its result.

    Raises what the plan raises.
    """
    transport = _CallerTransport(handlers, exchange)
    engine = make_engine(
        ["console"],
        user=None,
        password=None,
        timeout=TIMEOUT_S,
        max_request_bytes=arguments.MAX_REQUEST_BYTES,
        sync_interval=None,
        wait_for_server=False,
        signal=asyncio.Event,
        transport=transport,
    )
    runner = Runner(lambda _endpoint: transport)
    try:
        return await runner.run(plan(engine))
    finally:
        await runner.close(wake=lambda: None)


class _CallerTransport:
    """An `AsyncTransport` that calls the handlers directly, and is also the `Caller` they get."""

    carries_any_method = True
    #: As in the JSON gateway, a client certificate is no login: browsers send it for any page.
    common_name = ""
    deadline = None

    def __init__(self, handlers: Handlers, exchange: Exchange) -> None:
        self._handlers = handlers
        self.peer = exchange.peer
        token = exchange.head.headers.get("authorization")
        self.metadata = {"hasleader": "true"} | ({"authorization": token} if token else {})

    async def unary(self, path: str, request: bytes, deadline: float, metadata: Metadata) -> bytes:
        """Call a handler with the caller's metadata in place of the client's."""
        del metadata
        # A handler may answer at once, and a long plan must not keep other clients waiting.
        await asyncio.sleep(0)
        answers: asyncio.Queue[bytes | RpcError] = asyncio.Queue()
        call = LocalCall(self, answers.put_nowait)
        try:
            call.run(self._handlers(path), request)
            async with asyncio.timeout_at(deadline):
                answer = await answers.get()
        except TimeoutError:
            raise CallError(Code.DEADLINE_EXCEEDED, DEADLINE) from None
        finally:
            call.abandon()
        if isinstance(answer, RpcError):
            raise CallError(answer.code, answer.message)
        return answer

    async def stream(self, path: str, deadline: float, metadata: Metadata) -> AsyncStream:
        """Refuse the stream."""
        del deadline, metadata
        raise CallError(Code.UNIMPLEMENTED, f"the console cannot call {path}", sent=False)

    async def close(self) -> None:
        """Nothing to release: each call ends with its task."""
