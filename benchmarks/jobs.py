"""Times results, named jobs, the conversion of old jobs, and listing queues and schedules.

Each row has an input of `--size` times its own factor, and one a hundred times as large. The
figures are those of the whole input. CPU time is that of the caller and the member.
"""

import asyncio
import inspect
import json
import os
import subprocess
import time
from base64 import b64encode
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final, NamedTuple
from urllib.request import urlopen

import click

import pykvd
from benchmarks.command import Measurement, amount, only
from benchmarks.report import Readings
from benchmarks.servers import Server, lone_server, tool_of
from pykvd.client import Client
from pykvd.client.schedules import records

_GROWTH: Final = 100
_VALUE: Final = b"v" * 256
_NAMESPACE: Final = "app/"
_QUEUE: Final = "mail"
_SLOTS: Final = 10

#: Fills the store with an input of some size. The stack ends what has to stay open meanwhile.
_Input = Callable[[Client, int, ExitStack], object]
#: Calls a blocking or an asyncio client, with an input of some size.
_Calls = Callable[[Any, int], Awaitable[object]]


def _nothing(_client: Client, _size: int, _stack: ExitStack) -> None:
    pass


def _old_items(client: Client, size: int, _: ExitStack) -> None:
    client.put_many({f"{_QUEUE}/{number:034}": _VALUE for number in range(size)})


def _backlog(client: Client, size: int, _: ExitStack) -> None:
    client.queue(_QUEUE).put_many([_VALUE] * size)
    client.queue(_QUEUE).put_many([_VALUE] * size, delay=86_400)


def _workers(client: Client, size: int, stack: ExitStack) -> None:
    client.queue(_QUEUE).put_many([_VALUE] * size)
    for _ in range(size):
        stack.enter_context(client.queue(_QUEUE).claim(ttl=600))


def _queues(client: Client, size: int, _: ExitStack) -> None:
    for number in range(size):
        client.queue(f"{_QUEUE}/{number}").put_many([_VALUE] * 3)


def _schedules(client: Client, size: int, _: ExitStack) -> None:
    now = datetime.now(UTC)
    record = records.Record(now, "host", 1, records.Run(now, "host", 1), "every 1h", "UTC", now)
    keys = (records.Keys(f"report/{number}").record for number in range(size))
    client.put_many(dict.fromkeys(keys, records.encoded(record)))


def _other_keys(client: Client, size: int, stack: ExitStack) -> None:
    client.put_many({f"users/{number:07}/profile": "v" * 64 for number in range(size)})
    _queues(client, 3, stack)
    _schedules(client, 3, stack)


async def _done(result: Any) -> Any:
    """Await a result of the asyncio client; return one of the blocking client as it is."""
    return await result if inspect.isawaitable(result) else result


async def _work(client: Any, _size: int = 0, **options: float) -> None:
    queue = client.queue(_QUEUE)
    await _done(queue.work(lambda job: job.value, concurrency=_SLOTS, burst=True, **options))


async def _results(client: Any, size: int) -> None:
    queue = client.queue(_QUEUE)
    keys = await _done(queue.put_many([_VALUE] * size))
    await _work(client, result_ttl=600)
    for key in keys:
        await _done(queue.result(key))


async def _awaited_results(client: Any, size: int) -> None:
    queue = client.queue(_QUEUE)
    keys = await _done(queue.put_many([_VALUE] * size, delay=1))
    with ThreadPoolExecutor(size) as pool:
        if isinstance(client, Client):
            waits = [asyncio.wrap_future(pool.submit(queue.result, key, 300)) for key in keys]
        else:
            waits = [asyncio.ensure_future(queue.result(key, 300)) for key in keys]
        await asyncio.sleep(1.1)
        await _work(client, result_ttl=600)
        await asyncio.gather(*waits)


async def _named_jobs(client: Any, size: int) -> None:
    queue = client.queue(_QUEUE)
    for number in [*range(size)] * 2:
        await _done(queue.put(_VALUE, name=str(number)))
    await _work(client)


async def _counts(client: Any, _size: int) -> None:
    await _done(client.queue(_QUEUE).counts())


async def _read_all(client: Any, _size: int) -> None:
    await _done(client.range("users/", prefix=True))


class _Call(NamedTuple):
    """One row of results, with its call for each kind of caller that can make that call."""

    title: str
    clients: _Calls | None = None
    pykvctl: str = ""
    console: str = ""


class _Load(NamedTuple):
    """Data to fill the store with, and the calls timed on it; `factor` scales `--size`."""

    fill: _Input
    factor: int
    calls: list[_Call]


_SHOW: Final = partial(_Call, pykvctl=f"queue show {_QUEUE}", console="show")
_QUEUE_LIST: Final = partial(_Call, pykvctl="queue list", console="search-queues")
_SCHEDULE_LIST: Final = partial(_Call, pykvctl="schedule list", console="search-schedules")
_LOADS: Final = {
    "results": _Load(_nothing, 4, [_Call("put and run {} jobs, read each result", _results)]),
    "waiters": _Load(_nothing, 1, [_Call("{} callers wait for a result each", _awaited_results)]),
    "names": _Load(_nothing, 2, [_Call("put {} named jobs twice, run them", _named_jobs)]),
    "old-items": _Load(
        _old_items,
        20,
        [
            _SHOW("count or show {} items of 0.15.0", _counts),
            _Call("adopt and run {} items of 0.15.0", _work),
        ],
    ),
    "backlog": _Load(
        _backlog,
        100,
        [
            _SHOW("count or show {} waiting jobs, and as many delayed ones", _counts),
            _Call("put a named job beside those {}", pykvctl=f"queue put --name=n {_QUEUE} v"),
        ],
    ),
    "workers": _Load(_workers, 1, [_SHOW("count or show {} busy workers", _counts)]),
    "queues": _Load(_queues, 1, [_QUEUE_LIST("list {} queues")]),
    "schedules": _Load(_schedules, 2, [_SCHEDULE_LIST("list {} schedules")]),
    "other-keys": _Load(
        _other_keys,
        1000,
        [
            _QUEUE_LIST("list 3 queues among {} keys"),
            _SCHEDULE_LIST("list 3 schedules among {} keys"),
        ],
    ),
    "url": _Load(
        _other_keys,
        100,
        [_Call("read {} keys of a URL's namespace", _read_all, "get --prefix users/")],
    ),
}


def _url(server: Server) -> str:
    return f"pykvd://{server.endpoint}?namespace={_NAMESPACE}&timeout=600"


def _through_client(server: Server, column: str, calls: _Calls, size: int) -> None:
    async def run() -> None:
        async with AsyncExitStack() as stack:
            if column == "asyncio":
                client: Any = await stack.enter_async_context(pykvd.connect_async(_url(server)))
            else:
                client = stack.enter_context(pykvd.connect(_url(server)))
            await calls(client, size)

    asyncio.run(run())


def _through_pykvctl(server: Server, call: str) -> None:
    words = *tool_of("pykvd", "etcdctl"), f"--url={_url(server)}", *call.split()
    subprocess.run(words, stdout=subprocess.DEVNULL, check=True)


def _through_console(server: Server, method: str) -> None:
    field, text = ("name", _NAMESPACE + _QUEUE) if method == "show" else ("prefix", "")
    body = json.dumps({field: b64encode(text.encode()).decode()}).encode()
    with urlopen(f"http://{server.endpoint}/ui/queues/{method}", body, timeout=600) as response:
        response.read()


def _work_of(server: Server, column: str, call: _Call, size: int) -> Callable[[], None] | None:
    """The function that makes a row's call as this column does; None if it cannot."""
    if column == "pykvctl":
        return partial(_through_pykvctl, server, call.pykvctl) if call.pykvctl else None
    if column == "console":
        return partial(_through_console, server, call.console) if call.console else None
    return call.clients and partial(_through_client, server, column, call.clients, size)


def _measure(server: Server, work: Callable[[], None]) -> dict[str, float]:
    def cpu_seconds() -> float:
        times = os.times()
        ended = times.children_user + times.children_system
        return time.process_time() + ended + server.cpu_seconds()

    before = cpu_seconds()
    work()
    return {"CPU time, ms": (cpu_seconds() - before) * 1e3}


@contextmanager
def _filled(server: Server, fill: _Input, size: int) -> Iterator[None]:
    with pykvd.connect(_url(server)) as client:
        with ExitStack() as stack:
            fill(client, size, stack)
            # Let the member write the input to its file, so that no row pays for that.
            time.sleep(0.3)
            yield
        client.delete("", prefix=True)


@click.command(
    "jobs", Measurement, help=__doc__, columns=("threads", "asyncio", "pykvctl", "console")
)
@only(_LOADS)
@amount("--size", 3, "Scales all inputs.")
def command(column: str, rows: list[str], size: int) -> Readings:
    with lone_server("pykvd") as server:
        _through_console(server, "search-queues")  # the first request imports the client
        for load in (_LOADS[name] for name in rows):
            for many in (size * load.factor, size * load.factor * _GROWTH):
                works = {
                    call.title.format(f"{many:,}"): work
                    for call in load.calls
                    if (work := _work_of(server, column, call, many))
                }
                if works:
                    with _filled(server, load.fill, many):
                        for title, work in works.items():
                            yield title, _measure(server, work)
