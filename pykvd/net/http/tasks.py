"""Handlers that are easier to write as coroutines."""

import logging
from collections.abc import Awaitable, Callable

from pykvd.common import memory
from pykvd.common.tasks import Tasks
from pykvd.net.http.application import Handler
from pykvd.net.http.exchange import Exchange
from pykvd.net.http.message import Response, text_response

_logger = logging.getLogger("pykvd.http")
_tasks = Tasks()


def async_handler(answer: Callable[[Exchange], Awaitable[Response | None]]) -> Handler:
    """Make a handler that runs a coroutine function in a task, cancelled if the client leaves.

    If the function returns None, it has begun a response that other code will end.
    """

    async def run(exchange: Exchange) -> None:
        try:
            response = await answer(exchange)
        except Exception:  # noqa: BLE001 - `explain` logs it
            text = memory.explain(_logger, f"the handler of {exchange.head.path} failed")
            response = text_response(500, f"{text}\n")
        if response is not None:
            exchange.respond(response)

    def handle(exchange: Exchange) -> None:
        exchange.on_gone = _tasks.start(run(exchange)).cancel

    return handle
