"""Looking at the past: the time and the client's memory, in a short and a long history.

Each revision is one Put of 100 B. One in 100 is of the key that is asked for; the others lie beside
it, or below another prefix.
"""

import asyncio
import time
import tracemalloc
from collections.abc import Callable, Iterator
from functools import partial

import click

from benchmarks.command import Measurement, amount
from benchmarks.report import Readings
from benchmarks.servers import lone_server
from pykvd.client import AsyncClient, Client

_CALLERS = 200
_GROWTH = 10


def put_each(endpoint: str, keys: Iterator[str]) -> None:
    """Put 100 B to each key, in a revision of its own."""

    async def put(client: AsyncClient) -> None:
        for key in keys:
            await client.put(key, bytes(100))

    async def put_all() -> None:
        async with AsyncClient(endpoint, timeout=60) as client:
            await asyncio.gather(*(put(client) for _ in range(_CALLERS)))

    asyncio.run(put_all())


def _cost(call: Callable[[], object]) -> dict[str, float]:
    began = time.perf_counter()
    call()
    seconds = time.perf_counter() - began
    # Apart, because tracing slows the client down.
    tracemalloc.start()
    call()
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    return {"time, ms": seconds * 1e3, "client's peak memory, kB": peak / 1e3}


@click.command("history", Measurement, help=__doc__)
@amount("--revisions", 50_000, f"Of the short history; the long one has {_GROWTH} times as many.")
def command(name: str, revisions: int) -> Readings:
    with lone_server(name) as server, Client(server.endpoint) as client:
        written = 0
        for size in (revisions, _GROWTH * revisions):
            keys = (f"/{'other' if n % 10 else 'app'}/{n % 100}" for n in range(size - written))
            put_each(server.endpoint, keys)
            written = size
            client.history("/app/0", limit=1)  # imports, and a connection
            calls = {
                "newest change of a key": partial(client.history, "/app/0", limit=1),
                "newest 100 changes of a key": partial(client.history, "/app/0", limit=100),
                "newest 100 of a prefix": partial(client.history, "/app/", prefix=True, limit=100),
            }
            for row, call in calls.items():
                yield f"{row}, {size:,} revisions", _cost(call)
