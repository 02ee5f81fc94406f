"""The server as a process of its own: signals, exit codes, the event loop."""

import asyncio
import faulthandler
import gc
import os
import resource
import signal
import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress

from pykvd.common import memory
from pykvd.common.corruption import DamagedError
from pykvd.common.etcd.errors import RpcError
from pykvd.common.files.oserrors import opening
from pykvd.common.files.pinned_paths import Pins
from pykvd.common.files.shortages import advice_for
from pykvd.common.formats import NewerFormatError
from pykvd.common.hints import hint_field
from pykvd.common.levels import HIGHEST
from pykvd.common.logs import get_logger
from pykvd.common.logs.terminal import is_terminal_log_open
from pykvd.common.logs.unhandled import new_event_loop
from pykvd.common.systemd import STOPPING, notify, notify_ready
from pykvd.common.version import API_VERSION, VERSION, build
from pykvd.config import Config, ConfigError
from pykvd.server.forming.bootstrap import FullClusterError
from pykvd.server.forming.initial_cluster import BootstrapError
from pykvd.server.member import PROMOTION_INTERVAL, Server
from pykvd.server.running import RemovedError
from pykvd.server.unattended import Unattended
from pykvd.store.wal import WalError, WalFailed

Beside = Callable[[Server], Coroutine[None, None, None]]

#: Python's thread switch interval. With the default of 5 ms, a thread that returns from a disk
#: write would wait that long for a busy event loop to release the GIL (see
#: docs/adr/0002-wal-format.md).
SWITCH_INTERVAL_S = 0.0002

#: Bytes of freed memory that the C library should keep for reuse.
KEPT_BYTES = 48 << 20

#: Seconds after which SIGALRM ends a process that lacks the memory to stop.
STUCK_S = 15

#: Logged when a member exits because it was removed, which may be intended.
GONE = "this member was removed from its cluster and ends"

#: Errors of a start that are no bugs, and so need no traceback.
_EXPECTED = (
    OSError,
    WalError,
    DamagedError,
    NewerFormatError,
    BootstrapError,
    ConfigError,
    RpcError,
)

_log = get_logger()


class _ProcessServer(Server):
    """The server of the command `pykvd` and of the daemon, which has a process to itself."""

    _embedded = False

    def __init__(self, config: Config, pins: Pins | None, unattended: Unattended | None) -> None:
        super().__init__(config)
        self._pins = pins
        self._unattended = unattended

    @property
    def _is_ready(self) -> bool:
        """Whether reads and writes work; a learner or corrupt member listens, but refuses them."""
        node = self._node
        if not (node and self._life and self._life.serving):
            return False
        return bool(node.local.leader) and not (node.local.is_learner or self.damage)

    async def introduce(self) -> None:
        """Show a person where the server listens, and later that it is ready, unless it fails."""
        # Imported late, because a server without a terminal does not need it.
        from pykvd.server import start_screen  # noqa: PLC0415

        if node := self._node:
            start_screen.show_places(self, has_auth=node.applier.auth.enabled)
            if node.local.is_learner:
                start_screen.show_learner(self.config, node.local.member_id)
        while not self.failure:
            if self._is_ready:
                start_screen.show_ready()
                return
            await asyncio.sleep(PROMOTION_INTERVAL)


def run(
    config: Config,
    on_hangup: Callable[[], None] | None = None,
    *,
    beside: Beside | None = None,
    on_failure: Callable[[str], object] = lambda _: None,
    pins: Pins | None = None,
    unattended: Unattended | None = None,
) -> int:
    """Serve until SIGTERM or SIGINT; returns the exit code.

    These run on the loop: `on_hangup` at SIGHUP; `beside` from the server's start on; `on_failure`
    with the reason that ends the member or keeps it from starting. `pins` has what the process
    already uses of the data directory. `unattended` is for a member without an operator.
    """
    if sys.__stderr__:
        # Print a traceback at fatal signals: reading a memory-mapped part of the store that its
        # disk no longer has ends the process with SIGBUS.
        faulthandler.enable(sys.__stderr__, all_threads=False)
    if os.getpid() == 1:
        _exit_at_alarm()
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
        if on_hangup:
            runner.get_loop().add_signal_handler(signal.SIGHUP, on_hangup)
        return runner.run(_serve(_ProcessServer(config, pins, unattended), beside, on_failure))


def _exit_at_alarm() -> None:
    """Make SIGALRM end the process even as a container's PID 1, which ignores unhandled signals.

    The handler is C's `_exit`, since one in Python needs memory, and a main thread that runs.
    """
    try:
        # Imported here, with a fallback, because Python may be built without ctypes.
        import ctypes  # noqa: PLC0415
    except ImportError:
        signal.signal(signal.SIGALRM, lambda number, _: os._exit(number))
    else:
        libc = ctypes.CDLL(None)
        libc.signal(signal.SIGALRM, libc["_exit"])


async def _serve(
    server: _ProcessServer, beside: Beside | None, on_failure: Callable[[str], object]
) -> int:
    if server.config.workers:
        # Imported late, because few servers use --workers.
        from pykvd.server.workers.processes import Workers  # noqa: PLC0415

        server.workers_type = Workers
    living = asyncio.create_task(_live(server))
    companion = asyncio.create_task(beside(server)) if beside else living
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, living.cancel)
    try:
        await living
    except asyncio.CancelledError:
        _log.info("received signal; shutting down")
        notify(STOPPING)
    except Exception as error:
        on_failure(_describe(error))
        if isinstance(error, RemovedError):
            _log.warn(GONE, error=str(error), **hint_field(str(error)))
            return 0
        if not (server.failure or isinstance(error, _EXPECTED) or memory.is_shortage(error)):
            raise
        if memory.is_shortage(error):
            signal.alarm(STUCK_S)
        event = "the member has failed" if server.failure else "failed to start"
        _log.fatal(event, error=_describe(error), **hint_field(str(error)))
        return 1
    finally:
        companion.cancel()
        await server.stop()
    return 0


async def _live(server: _ProcessServer) -> None:
    """Run the server until this task is cancelled; raise the error that ends the member."""
    try:
        await server.start(as_learner=True)
    except FullClusterError as error:
        if server.config.discovery_fallback != "proxy":
            raise
        # Imported late, because few servers fall back to a proxy.
        from pykvd.proxy.fallback import FallbackProxy  # noqa: PLC0415

        _log.info("discovery cluster full, falling back to proxy")
        return await FallbackProxy(server.config, error.peer_urls).run()
    gc.freeze()
    _keep_freed_memory()
    notify_ready()
    if is_terminal_log_open():
        await server.introduce()
    raise await server.wait_failed()


def _keep_freed_memory() -> None:
    """Have the C library reuse the memory of long responses instead of getting new pages.

    glibc keeps up to twice the size of the largest block that was freed (mallopt(3), "dynamic mmap
    threshold"). This block is never written, so it takes no memory itself.
    """
    with suppress(MemoryError):
        bytes(KEPT_BYTES // 2)


def _describe(error: Exception) -> str:
    """Return an error's text for the log: OS errors as Go words them, shortages with advice."""
    if isinstance(error, MemoryError):
        return memory.ENDED
    text = opening(error) if isinstance(error, OSError) and error.filename else str(error)
    advice = advice_for(error, is_server=True) if isinstance(error, OSError | WalFailed) else ""
    return f"{text} ({advice})" if advice else text


def raise_limit() -> None:
    """Use all descriptors that the system allows the process, as Go's programs do."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # Use macOS's OPEN_MAX if there is no hard limit: macOS reports none, but refuses a higher soft
    # limit.
    soft = 10_240 if hard == resource.RLIM_INFINITY else hard
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
