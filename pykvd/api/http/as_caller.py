"""Runs code of the client library inside a member, as the user who sent an HTTP request.

That code is a *plan*: a generator that yields the calls to make (`client/core/steps.py`). Each of
those calls goes to the ordinary gRPC handlers, with the request's token. So that user's permissions
and quotas apply, and the audit log names that user.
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
    """Make a new client, run `plan` on it, and return the plan's result or raise its error.

    The plan may make only unary calls.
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
    """A client transport that calls this member's gRPC handlers directly, without a socket.

    It is also the `Caller` from which those handlers learn the user's token and address.
    """

    carries_any_method = True
    #: Always empty, so that a client certificate logs no user in, just as in the JSON gateway. A
    #: browser also sends its certificate with another site's requests, and that site could then act
    #: as the user.
    common_name = ""
    deadline = None

    def __init__(self, handlers: Handlers, exchange: Exchange) -> None:
        self._handlers = handlers
        self.peer = exchange.peer
        token = exchange.head.headers.get("authorization")
        self.metadata = {"hasleader": "true"} | ({"authorization": token} if token else {})

    async def unary(self, path: str, request: bytes, deadline: float, metadata: Metadata) -> bytes:
        """Call the handler of `path`, with the HTTP request's token in place of `metadata`."""
        del metadata
        # Let the event loop run. A handler may answer without waiting, so a plan with many calls
        # would otherwise block all other clients until it ends.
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
        """Raise CallError UNIMPLEMENTED: this transport makes only unary calls."""
        del deadline, metadata
        raise CallError(Code.UNIMPLEMENTED, f"the console cannot call {path}", sent=False)

    async def close(self) -> None:
        """Do nothing: there is no connection, and `unary` cleans up after each call."""
