"""The server as a process of its own: signals, exit codes, the event loop."""

import asyncio
import faulthandler
import gc
import os
import signal
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from pykvd.common import durable
from pykvd.common.corruption import DamagedError
from pykvd.common.errors import RpcError
from pykvd.common.formats import NewerFormatError
from pykvd.common.levels import HIGHEST
from pykvd.common.logs import get_logger
from pykvd.common.logs.repeats import Repeats
from pykvd.common.logs.unhandled import new_event_loop
from pykvd.common.oserrors import opening
from pykvd.common.systemd import STOPPING, notify, notify_ready
from pykvd.common.version import API_VERSION, VERSION, build
from pykvd.config import Config, ConfigError
from pykvd.server.bootstrap import BootstrapError, FullClusterError
from pykvd.server.descriptors import raise_limit
from pykvd.server.member import Server
from pykvd.server.rejoining import left_file, may_rejoin, set_aside, stay_out
from pykvd.server.running import RemovedError
from pykvd.store.wal import WalError

#: The switch interval: threads that return from the disk should not wait 5 ms for a busy loop
#: (docs/adr/0002-wal-format.md says why).
SWITCH_INTERVAL_S = 0.0002

#: Bytes of freed memory that the C library should keep for reuse.
KEPT_BYTES = 48 << 20

#: Logged when a member exits because it was removed, which may be intended.
GONE = "this member was removed from its cluster and ends"

#: A file of this name in --data-dir stands for --force-new-cluster at the next start only.
FORCE_ONCE = "force-new-cluster"

#: Seconds between checks for corruption that the running member has detected.
CORRUPTION_INTERVAL = 1.0

_log = get_logger()


def run(config: Config, on_hangup: Callable[[], None] | None = None) -> int:
    """Serve until SIGTERM or SIGINT; returns the exit code. `on_hangup` is called at SIGHUP."""
    if sys.__stderr__:
        # Reading a part of the store that its disk no longer has ends the process with SIGBUS.
        faulthandler.enable(sys.__stderr__, all_threads=False)
    raise_limit()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    _log.info(
        "starting pykvd",
        version=VERSION,
        build=build(),
        highest_feature_level=int(HIGHEST),
        api_version=API_VERSION,
    )
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(_serve(config, on_hangup))


async def _serve(config: Config, on_hangup: Callable[[], None] | None) -> int:
    loop = asyncio.get_running_loop()
    if on_hangup:
        loop.add_signal_handler(signal.SIGHUP, on_hangup)
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    signalled = loop.create_task(stop.wait())
    try:
        while True:
            server = _make_server(config)
            try:
                return await _live(server, signalled)
            except (DamagedError, _RemovedBeforeError) as error:
                if not may_rejoin(server.config, error):
                    raise
                if isinstance(error, _RemovedBeforeError) and not await stay_out(config, signalled):
                    return 0
                set_aside(config, error)
    except FullClusterError as error:
        if config.discovery_fallback != "proxy":
            _log.fatal("failed to start", error=str(error))
            return 1
        return await _forward(config, error.peer_urls, signalled)
    except _RemovedBeforeError as error:
        _log.warn(GONE, error=str(error))
        return 0
    except (
        OSError,
        WalError,
        DamagedError,
        NewerFormatError,
        BootstrapError,
        ConfigError,
        RpcError,
    ) as error:
        _log.fatal("failed to start", error=_describe(error))
        return 1
    finally:
        signalled.cancel()


def _make_server(config: Config) -> Server:
    if os.path.exists(Path(config.data_dir) / FORCE_ONCE):
        config = replace(config, force_new_cluster=True)
    server = Server(config)
    if config.workers:
        from pykvd.server.workers.processes import Workers  # noqa: PLC0415 - few ask for them

        server.workers_type = Workers
    return server


async def _forward(config: Config, peer_urls: Sequence[str], signalled: asyncio.Task[bool]) -> int:
    """Forward clients to the members of a full cluster; returns the exit code."""
    from pykvd.proxy.fallback import FallbackProxy  # noqa: PLC0415 - few need it

    _log.info("discovery cluster full, falling back to proxy")
    proxy = asyncio.ensure_future(FallbackProxy(config, peer_urls).run())
    await asyncio.wait((proxy, signalled), return_when=asyncio.FIRST_COMPLETED)
    if not proxy.done():
        proxy.cancel()
        await asyncio.wait((proxy,))
        return 0
    _log.fatal("failed to start", error=str(proxy.exception()))
    return 1


def _keep_freed_memory() -> None:
    """Have the C library reuse the memory of long answers instead of getting new pages for each.

    glibc keeps up to twice the size of the largest block that was freed (mallopt(3), "dynamic mmap
    threshold"). This block is never written, so it takes no memory itself.
    """
    with suppress(MemoryError):
        bytes(KEPT_BYTES // 2)


class _RemovedBeforeError(Exception):
    """The member was removed from its cluster before this start."""


async def _live(server: Server, signalled: asyncio.Task[bool]) -> int:
    """Start, serve and stop once; returns the exit code.

    Raises errors that prevent the start, and corruption after which the member may rejoin.
    """
    loop = asyncio.get_running_loop()
    failing = loop.create_task(server.wait_failed())
    starting = loop.create_task(server.start())
    tasks = [starting, failing]
    try:
        await asyncio.wait((starting, signalled, failing), return_when=asyncio.FIRST_COMPLETED)
        # Removal fails everything that waits in the member, including its start: report the
        # removal.
        started = starting.done() and not (failing.done() and starting.exception())
        if started:
            await starting
            _started(server.config)
            if server.config.on_damage == "rejoin":
                tasks.append(loop.create_task(_leave_when_corrupt(server)))
            await asyncio.wait((signalled, failing), return_when=asyncio.FIRST_COMPLETED)
        if failing.done():
            return _ended(server, failing.result(), started=started)
        _log.info("received signal; shutting down")
        notify(STOPPING)
        if started and server.config.leave_on_stop:
            await _leave(server, failing)
        return 0
    finally:
        for task in tasks:
            task.cancel()
        # This also retrieves the start's error, which only follows from the reason above.
        await asyncio.gather(starting, return_exceptions=True)
        await server.stop()


def _started(config: Config) -> None:
    if config.force_new_cluster:
        (Path(config.data_dir) / FORCE_ONCE).unlink(missing_ok=True)
        durable.sync(Path(config.data_dir))
    left_file(config).unlink(missing_ok=True)  # still a member, so a request to leave has failed
    gc.freeze()
    _keep_freed_memory()
    notify_ready()


def _ended(server: Server, failure: BaseException, *, started: bool) -> int:
    """The exit code after the member has failed or was removed; raises as `_live` does."""
    if isinstance(failure, RemovedError):
        if not started:
            raise _RemovedBeforeError(str(failure))
        if not (server.damage and may_rejoin(server.config, server.damage)):
            _log.warn(GONE, error=str(failure))
            return 0
        failure = server.damage
    if isinstance(failure, DamagedError) and may_rejoin(server.config, failure):
        raise failure
    _log.fatal("the member has failed", error=str(failure))
    return 1


async def _leave_when_corrupt(server: Server) -> None:
    """Leave the cluster once corruption is detected, if the others can keep a quorum."""
    repeats = Repeats()
    while True:
        try:
            if server.damage and may_rejoin(server.config, server.damage):
                await server.leave()
        except RpcError as error:
            if repeats.wants(error.message):
                _log.warn("cannot leave the cluster to replace corrupt data", error=error.message)
        await asyncio.sleep(CORRUPTION_INTERVAL)


async def _leave(server: Server, failing: asyncio.Task[BaseException]) -> None:
    """Leave the cluster at a stop; the removal may be seen before the response, or without it."""
    leaving = asyncio.ensure_future(server.leave())
    await asyncio.wait((leaving, failing), return_when=asyncio.FIRST_COMPLETED)
    leaving.cancel()
    (outcome,) = await asyncio.gather(leaving, return_exceptions=True)
    if isinstance(outcome, RpcError):
        await asyncio.wait([failing], timeout=server.config.election_timeout / 1000)
        if not (failing.done() and isinstance(failing.result(), RemovedError)):
            _log.warn("stopping without leaving the cluster", error=outcome.message)


def _describe(error: Exception) -> str:
    """The text of an error; OS errors are worded as in Go."""
    if not isinstance(error, OSError) or not error.filename:
        return str(error)
    return opening(error) + (_owner(error.filename) if isinstance(error, PermissionError) else "")


def _owner(path: str) -> str:
    """Advice for a directory that another user owns, such as a container's volume."""
    absolute = Path(path).absolute()
    directory = next(each for each in (absolute, *absolute.parents) if os.access(each, os.F_OK))
    owner, user = directory.stat().st_uid, os.geteuid()
    if owner == user:
        return ""
    return (
        f" ({directory} belongs to user {owner}, and this process runs as user {user}: chown -R "
        f"{user}:{os.getegid()} the directory or volume, on Kubernetes by fsGroup: {os.getegid()})"
    )
