"""The contract of all objects that hold something on the server, for each way in which they end."""

import asyncio
import contextlib
import gc
import inspect
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from urllib.request import urlopen

import pytest

from pykvd.client import AsyncClient, Client, EtcdError, errors
from tests.harness import PYKVD, eventually, running
from tests.integration.client.under_eventlet import EVENTLET

pytestmark = pytest.mark.filterwarnings("error::pytest.PytestUnraisableExceptionWarning")

#: Functions in which a thread holds what an ending needs: the watches, a connection, its reading.
CRITICAL = {
    Client: ["Watches._attach", "Connection._flush", "Connection._read_once"],
    AsyncClient: ["Watches._attach"],
}


async def done(result):
    """The result of a call of either client."""
    return await result if inspect.isawaitable(result) else result


async def step(iterator):
    """The next item, or None."""
    return await anext(iterator, None) if hasattr(iterator, "__anext__") else next(iterator, None)


class Bench:
    """A client under test, and what the server knows of it."""

    def __init__(self, server, db, admin):
        self.server, self.db, self.admin = server, db, admin
        self.is_async = isinstance(db, AsyncClient)

    def metric(self, name, label=""):
        with urlopen(f"{self.server.url}/metrics") as page:
            lines = page.read().decode().splitlines()
        return sum(float(s.split()[-1]) for s in lines if s.startswith(name) and label in s)

    def watches(self):
        return self.metric("etcd_debugging_mvcc_watcher_total")

    def leases(self):
        return len(self.admin.leases())

    def downloads(self):
        ended = self.metric("grpc_server_handled_total", '"Snapshot"')
        return self.metric("grpc_server_started_total", '"Snapshot"') - ended

    async def inside(self, function, interrupt):
        """Use the client, and call `interrupt` once from within that function."""
        calls = []

        def profile(frame, event, _):
            if event == "call" and frame.f_code.co_qualname == function and not calls:
                calls.append(interrupt())

        sys.setprofile(profile)
        try:
            watch = await done(self.db.watch("other"))
            revision = (await done(self.db.put("other", ""))).revision
            assert (await done(watch.get(timeout=20))).revision == revision
            watch.close()
        finally:
            sys.setprofile(None)
        if not calls:  # another thread has read the socket for this one
            interrupt()


async def observe(bench, observer):
    """It watches from its second step on."""
    lease = bench.admin.lease(600)
    for value in b"first", b"second":
        bench.admin.put(f"held/{lease.id:x}", value, lease=lease)
        assert (await step(observer)).value == value


@dataclass
class Row:
    make: Callable
    count: Callable
    """How many of them the server has."""
    ending: str = "close"
    use: Callable = lambda *_: None
    outlives_its_reference: bool = False

    async def start(self, bench):
        held = await done(self.make(bench.db))
        await done(type(held).__aenter__(held) if bench.is_async else type(held).__enter__(held))
        await done(self.use(bench, held))
        assert self.count(bench) == 1
        return held

    def end_anywhere(self, held):
        """A plain function that ends it."""
        loop = asyncio.get_running_loop()

        def end(*_):
            if inspect.iscoroutine(result := getattr(held, self.ending)()):
                asyncio.run_coroutine_threadsafe(result, loop)

        return end

    async def has_ended(self, bench):
        await eventually(lambda: self.count(bench) == 0, "the end on the server", 20)


ROWS = {
    "watch": Row(lambda db: db.watch("held"), Bench.watches),
    "mirror": Row(lambda db: db.mirror("held/"), Bench.watches),
    "mirror with a callback": Row(
        lambda db: db.mirror("held/", on_change=len), Bench.watches, outlives_its_reference=True
    ),
    "observer": Row(lambda db: db.election("held").observe(), Bench.watches, use=observe),
    "download": Row(
        lambda db: db.maintenance.snapshot(), Bench.downloads, use=lambda _, it: step(it)
    ),
    **{
        name: Row(make, Bench.leases, ending, outlives_its_reference=True)
        for name, make, ending in [
            ("lease", lambda db: db.lease(600), "revoke"),
            ("registration", lambda db: db.register("held", ttl=600), "close"),
            ("lock", lambda db: db.lock("held", ttl=600), "release"),
            ("election", lambda db: db.election("held", ttl=600), "resign"),
            ("claim", lambda db: db.queue("jobs").claim(ttl=600), "give_back"),
        ]
    },
}


async def by_close(bench, row):
    held = await row.start(bench)
    for _ in range(2 if row.ending == "close" else 1):
        await done(getattr(held, row.ending)())
    await done(bench.db.get("other"))  # a cancellation has no response, but was sent before this
    assert row.count(bench) == 0
    if hasattr(held, "__next__") or hasattr(held, "__anext__"):
        assert await step(held) is None


async def by_a_failure(bench, row):
    stream = await suspended_generator(bench, row)
    with pytest.raises(ZeroDivisionError):
        await done((stream.athrow if bench.is_async else stream.throw)(ZeroDivisionError()))
    await done(bench.db.get("other"))
    assert row.count(bench) == 0


async def by_being_dropped(bench, row):
    if row.outlives_its_reference:
        await row.start(bench)
        gc.collect()
        await done(bench.db.put("other", ""))
        assert row.count(bench) == 1
        return
    for function in CRITICAL[type(bench.db)]:
        await bench.inside(function, [await row.start(bench)].clear)
        await row.has_ended(bench)
        bench.admin.delete("held", prefix=True)


async def suspended_generator(bench, row):
    def blocking():
        with row.make(bench.db) as held:
            yield held

    async def asynchronous():
        async with row.make(bench.db) as held:
            yield held

    stream = asynchronous() if bench.is_async else blocking()
    await done(row.use(bench, await step(stream)))
    assert row.count(bench) == 1
    return stream


async def by_a_collected_generator(bench, row):
    for function in [*CRITICAL[type(bench.db)], "no function"]:
        cycle = [await suspended_generator(bench, row)]
        cycle.append(cycle)
        del cycle
        await bench.inside(function, gc.collect)
        await row.has_ended(bench)
        bench.admin.delete("held", prefix=True)


async def by_a_signal_handler(bench, row):
    for function in CRITICAL[type(bench.db)]:
        before = signal.signal(signal.SIGINT, row.end_anywhere(await row.start(bench)))
        try:
            await bench.inside(function, lambda: signal.raise_signal(signal.SIGINT))
            await row.has_ended(bench)
        finally:
            signal.signal(signal.SIGINT, before)
        bench.admin.delete("held", prefix=True)


async def by_a_callback(bench, row):
    end = row.end_anywhere(await row.start(bench))
    mirror = await done(bench.db.mirror("other", on_change=lambda _: (end(), mirror.close())))
    bench.admin.put("other", os.urandom(8))
    await row.has_ended(bench)


async def by_another_thread(bench, row):
    end = row.end_anywhere(await row.start(bench))
    await asyncio.to_thread(end)
    await row.has_ended(bench)


COLUMNS = [
    by_close,
    by_a_failure,
    by_being_dropped,
    by_a_collected_generator,
    by_a_signal_handler,
    by_a_callback,
    by_another_thread,
]


@pytest.fixture(scope="module")
def server():
    with running(PYKVD) as server, Client(server.endpoint) as admin:
        for number in range(24):  # more than a download's buffers take
            admin.put(f"large/{number}", bytes(1 << 20))
        yield server


@pytest.fixture(params=[Client, AsyncClient], ids=["blocking", "asyncio"])
async def bench(request, server):
    asyncio.get_running_loop().set_debug(True)  # it raises if another thread touches the loop
    with Client(server.endpoint) as admin:
        admin.queue("jobs").put("")
        bench = Bench(server, request.param(server.endpoint, timeout=600), admin)
        await eventually(lambda: not (bench.watches() or bench.downloads()), "a clean server", 20)
        gc.disable()
        gc.freeze()  # so that collections are quick
        try:
            yield bench
        finally:
            gc.unfreeze()
            gc.enable()
            await done(bench.db.close())
            for lease in admin.leases():
                with contextlib.suppress(EtcdError):
                    admin.existing_lease(lease).revoke()


@pytest.mark.parametrize("column", COLUMNS)
@pytest.mark.parametrize("row", ROWS)
async def test_client_stays_usable_after_a_watch_lease_or_recipe_is_closed_dropped_or_fails(
    bench, row, column
):
    await column(bench, ROWS[row])
    await done(bench.db.put("other", "", timeout=20))


@pytest.mark.parametrize("row", ROWS)
async def test_closing_a_stream_generator_after_its_client_was_closed_raises_nothing(bench, row):
    stream = await suspended_generator(bench, ROWS[row])
    await done(bench.db.close())
    await done(stream.aclose() if bench.is_async else stream.close())
    assert await step(stream) is None


@pytest.mark.parametrize("row", [name for name, row in ROWS.items() if row.ending == "close"])
async def test_using_a_closed_watch_or_other_client_resource_as_a_context_manager_fails(bench, row):
    held = await ROWS[row].start(bench)
    await done(held.close())
    async with contextlib.AsyncExitStack() as stack:
        with pytest.raises(RuntimeError, match="is closed, and `with`"):
            await done((stack.enter_async_context if bench.is_async else stack.enter_context)(held))


async def test_snapshot_download_cut_by_a_server_kill_raises_again_when_read_again(bench):
    download = await ROWS["download"].start(bench)
    bench.server.kill()
    bench.server.start()

    async def read():
        while await step(download):
            pass

    for _ in range(2):
        with pytest.raises(EtcdError):
            await read()


STOPPED_BY_A_SIGNAL = """
import signal, sys, pykvd

def stop(*_):
    registration.close(), lock.release(), lease.revoke(), watch.close()
    {then}

def profile(frame, event, _):
    if frame.f_code.co_qualname == "Connection._flush":
        sys.setprofile(None)
        signal.raise_signal(signal.SIGTERM)

db = pykvd.Client(sys.argv[1], timeout=600)
registration, lock, lease = db.register("me", ttl=600), db.lock("mine", ttl=600), db.lease(600)
lock.acquire()
watch = db.watch("other")
signal.signal(signal.SIGTERM, stop)
sys.setprofile(profile)
try:
    db.get("other")
    assert list(watch) == []
except pykvd.client.ClientClosed:
    pass
"""


#: The handlers of an idle program run in gevent's hub, which must not block.
STOPPED_UNDER_GEVENT = (
    "from gevent import monkey; monkey.patch_all()"
    + STOPPED_BY_A_SIGNAL.replace(
        "sys.setprofile(profile)",
        "signal.signal(signal.SIGALRM, stop), signal.setitimer(signal.ITIMER_REAL, 0.5)",
    )
)
STOPPED_UNDER_EVENTLET = STOPPED_UNDER_GEVENT.replace(
    "from gevent import monkey; monkey.patch_all()", EVENTLET
)


@pytest.mark.parametrize("then", ["", "sys.exit()", "db.close()", "db.close(), sys.exit()"])
@pytest.mark.parametrize(
    "program",
    [STOPPED_BY_A_SIGNAL, STOPPED_UNDER_GEVENT, STOPPED_UNDER_EVENTLET],
    ids=["", "gevent", "eventlet"],
)
def test_leases_released_in_a_signal_handler_are_revoked_before_the_process_exits(
    server, program, then
):
    command = [sys.executable, "-c", program.format(then=then), server.endpoint]
    result = subprocess.run(command, capture_output=True, timeout=60, check=False)
    assert (result.returncode, result.stderr) == (0, b"")
    with Client(server.endpoint) as admin:
        assert admin.leases() == []


LOOP_THAT_SLEEPS = """
import asyncio, signal, sys, pykvd

async def main():
    async with pykvd.AsyncClient(sys.argv[1]) as db, db.watch("quiet") as watch:
        signal.signal(signal.SIGALRM, lambda *_: watch.close())
        signal.setitimer(signal.ITIMER_REAL, 0.1)
        assert [event async for event in watch] == []

import pykvd.client.wire.asynchronous as wire
wire.KEEPALIVE_PAUSE = 600  # no timer wakes the loop
asyncio.run(main())
"""


def test_a_close_called_in_a_signal_handler_wakes_the_sleeping_event_loop(server):
    command = [sys.executable, "-c", LOOP_THAT_SLEEPS, server.endpoint]
    subprocess.run(command, timeout=60, check=True)


BLOCKS = {name: row.make for name, row in ROWS.items() if name != "download"} | {
    "semaphore": lambda db: db.semaphore("held", 2, ttl=600),
    "double barrier": lambda db: db.double_barrier("held", 1, ttl=600),
    "election that raises": lambda db: db.election("held", ttl=600, on_lost="raise"),
}
RAISING = {"claim", "double barrier"}
LOGGING = {"lease", "lock", "semaphore", "election", "election that raises"}


async def entered_blocks(db, folder):
    """A block of each kind, each in a stack of its own."""
    stacks = {}
    for name, make in BLOCKS.items():
        view = db.namespace(f"{folder}/{name}/")
        await done(view.queue("jobs").put(""))
        stacks[name] = stack = contextlib.AsyncExitStack()
        enter = stack.enter_async_context if isinstance(db, AsyncClient) else stack.enter_context
        await done(enter(make(view)))
    return stacks


async def outcome(stack, failure=None):
    """What comes out of a block whose body raises `failure`, or finishes."""
    try:
        async with stack:
            if failure:
                raise failure  # noqa: TRY301
    except BaseException as error:  # noqa: BLE001 - interrupts too
        return error
    return None


async def in_an_outage(server, _):
    server.kill()


async def after_the_client_has_closed(_, db):
    await done(db.close())


@pytest.fixture(params=[Client, AsyncClient], ids=["blocking", "asyncio"])
async def db(request, own_server):
    """An end that waited for this client's timeout would outlast the test's."""
    db = request.param(own_server.endpoint, timeout=3600)
    yield db
    await done(db.close())


@pytest.mark.in_ci("pykvd-*")
@pytest.mark.parametrize("column", [in_an_outage, after_the_client_has_closed])
async def test_an_exception_in_a_with_block_is_not_replaced_by_a_failed_release(
    own_server, db, column
):
    interrupt = asyncio.CancelledError() if isinstance(db, AsyncClient) else SystemExit()
    failures = errors.Unavailable("of a write", maybe_applied=True), interrupt
    blocks = {each: await entered_blocks(db, repr(each)) for each in failures}
    await column(own_server, db)
    for failure, stacks in blocks.items():
        outcomes = {name: await outcome(stack, failure) for name, stack in stacks.items()}
        assert outcomes == dict.fromkeys(BLOCKS, failure)


@pytest.mark.in_ci("pykvd-*")
@pytest.mark.parametrize("column", [in_an_outage, after_the_client_has_closed])
async def test_leaving_a_with_block_while_disconnected_logs_or_raises_as_each_recipe_specifies(
    own_server, db, column, caplog
):
    stacks, lock = await entered_blocks(db, "finished"), db.lock("explicit")
    await done(lock.acquire())
    await column(own_server, db)
    db._engine.timeout = 0.05
    unreached = errors.Unavailable if column is in_an_outage else errors.ClientClosed
    for name, stack in stacks.items():
        caplog.clear()
        assert isinstance(await outcome(stack), unreached if name in RAISING else type(None)), name
        assert ("ends with its lease" in caplog.text) == (name in LOGGING), name
    with pytest.raises(unreached):
        await done(lock.release())
