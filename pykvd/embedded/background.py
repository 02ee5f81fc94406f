"""A server in its own thread, for programs without an event loop or with another one."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import threading
from functools import partial
from typing import TYPE_CHECKING, Self, TypeAlias

from pykvd.api.v3.in_process import ForkedError
from pykvd.common.clocks import Duration, in_seconds
from pykvd.common.logs import get_logger
from pykvd.common.logs.unhandled import new_event_loop
from pykvd.common.threads import ThreadPool
from pykvd.server.embedding import add_advice, check_streams, check_threads
from pykvd.server.member import STOPPED, Server

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine
    from types import EllipsisType

    from pykvd.api.v3.in_process import InProcessServices
    from pykvd.client import Client
    from pykvd.config import Config
    from pykvd.embedded.thread_transport import ThreadTransport
    from pykvd.server.settings import PathLike

Ending: TypeAlias = "Callable[[], Coroutine[None, None, None]]"
#: Seconds that calls from other processes get to finish when the server stops. Watches are ended at
#: once.
GRACE = 0.5
#: Seconds that `advance` waits for expired leases to be revoked.
ADVANCE_TIMEOUT = 60.0
#: The beginning of the name of a server's thread; the member's name follows it.
THREAD = "pykvd-server"
#: The only signals that a server's threads do not block: their own faults, and a profiler's timer.
OWN_SIGNALS = {signal.SIGSEGV, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGPROF}

_log = get_logger()


class BackgroundServer:
    """A `Server` whose loop runs in a thread; `start` and `stop` wait until that is done.

    Made by `pykvd.serve`. It can be used from any thread. It sets no signal handlers and no
    logging; the only trace in the process is the thread, which ends with `stop`.
    """

    def __init__(self, server: Server, timeout: Duration | None = None) -> None:
        self._server = server
        if timeout is not None:
            server.timeout = in_seconds(timeout)
        self._owner = os.getpid()
        self._life: _Life | None = None
        # The lock is reentrant, because a signal handler may call `close` while its thread holds
        # the lock.
        self._lock = threading.RLock()

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        state = "running" if self.running else "stopped"
        return f"<pykvd.BackgroundServer {self.config.name!r} {state}, {self.config.data_dir}>"

    @property
    def config(self) -> Config:
        """The configuration that the server runs with."""
        return self._server.config

    @property
    def endpoint(self) -> str:
        """The address for clients, `host:port` or `unix:path`. Raises RuntimeError without one."""
        self._check_process()
        return self._server.endpoint

    @property
    def host(self) -> str:
        """The host part of `endpoint`. Raises RuntimeError if no TCP port is open."""
        self._check_process()
        return self._server.host

    @property
    def port(self) -> int:
        """The port of `endpoint`. Raises RuntimeError if no TCP port is open."""
        self._check_process()
        return self._server.port

    @property
    def in_process(self) -> InProcessServices | None:
        """The entry point for calls from this process, while the server runs."""
        return self._server.in_process

    @property
    def closed(self) -> bool:
        """Whether `close` was called: the server cannot start again."""
        return self._server.closed

    @property
    def running(self) -> bool:
        """Whether the server is starting or serving; False after a stop or a failure."""
        return self._life is not None and self._life.thread.is_alive()

    @property
    def ready(self) -> bool:
        """Whether the start has finished, with success or an error."""
        return self._life is not None and self._life.started.is_set() and not self._life.ending

    @property
    def failure(self) -> BaseException | None:
        """Why the server stopped by itself, such as a failed disk or its removal; else None."""
        return self._life.failure if self._life else None

    def wait_failed(self, timeout: Duration | None = None) -> BaseException | None:
        """Wait until the server has stopped, at most `timeout` seconds; returns `failure`."""
        self._check_process()
        if (life := self._life) and life.ended.wait(
            None if timeout is None else in_seconds(timeout)
        ):
            life.thread.join()
        return life.failure if life else None

    def client(self) -> Client:
        """A client that calls this server directly, without a socket; it survives restarts.

        Its calls pass the same checks as those over a socket.
        """
        transport = self.transport()
        from pykvd.client import Client  # noqa: PLC0415 - servers run without it
        from pykvd.client.inputs import arguments  # noqa: PLC0415 - servers run without it

        limit = arguments.request_limit(self.config.max_request_bytes)
        return Client(transport=transport, max_request_bytes=limit)

    def transport(self) -> ThreadTransport:
        """The transport of `client()`, for example for generated stubs."""
        self._check_process()
        from pykvd.embedded.thread_transport import ThreadTransport  # noqa: PLC0415

        return ThreadTransport(self)

    def start(self) -> None:
        """Start, and return when calls work; does nothing if it is running.

        Raises what `Server.start` raises, and ForkedError in a fork of the process that made it.
        An interruption, such as Ctrl-C, stops the server.
        """
        life = self._begin()
        try:
            life.started.wait()
        except BaseException:
            self.stop()
            raise
        if not life.served:
            life.thread.join()
            raise life.failure or RuntimeError(STOPPED)

    def begin(self) -> None:
        """Start the server without waiting; a later `start` waits for it and raises its errors."""
        self._begin()

    def _begin(self) -> _Life:
        self._check_process()
        with self._lock:
            if self._life and (self._life.ending or self._life.failure):
                self._life.thread.join()
            if not (self._life and self.running):
                self._life = _Life(self._server)
            return self._life

    def stop(self, grace: Duration = GRACE) -> None:
        """Stop, and return when its thread has ended; does nothing if it is not running.

        `grace` is how many seconds calls through the socket may take to end. In a fork of the
        process it does nothing, because the server is not running there. Warns as `Server.stop`.
        """
        self._end(partial(self._server._stop, grace))
        # Warn from the caller's thread, so that the warning names the program's own line.
        self._server._warn_of_unarchived()

    def kill(self) -> None:
        """End the server abruptly, and leave its directory as a crash would."""
        self._end(self._server.kill)

    def restart(self) -> None:
        """Stop and start again, on the same data and the same endpoint."""
        self.stop()
        self.start()

    def advance(self, seconds: Duration) -> None:
        """Let time pass at once for TTLs, leases and the delays of queues; for tests.

        When it returns, what has expired is deleted. A lease that a pykvd client of this process
        keeps alive stays, and so do its locks and claims. Other clients cannot renew in that
        instant, and lose their leases as if they had been paused. Timeouts keep real time.

        Raises:
            RuntimeError: the server is not running, or is a member that does not lead.
            TimeoutError: the leases could not be revoked, as by a paused member.
            TypeError, ValueError: `seconds` is not a positive duration.

        """
        from pykvd.client.inputs import arguments  # noqa: PLC0415 - servers run without it
        from pykvd.embedded.advancing import advance_jobs, advance_leases  # noqa: PLC0415

        self._check_process()
        passed = arguments.seconds("seconds", seconds, arguments.MAX_TTL)
        services = self.in_process
        node = self._server._node
        if services is None or node is None:
            raise RuntimeError("the server is not running")

        async def advancing() -> None:
            await advance_leases(node.applier.lessor, node.leader.leases, passed)
            await advance_jobs(node.applier.store, node.writes.proposals, passed)

        work = asyncio.run_coroutine_threadsafe(advancing(), services.loop)
        try:
            work.result(ADVANCE_TIMEOUT)
        except TimeoutError:
            raise TimeoutError("the server has not revoked the expired leases in time") from None
        finally:
            work.cancel()

    def close(self) -> None:
        """Stop, and remove the directory if it was a temporary one."""
        self.stop()
        self._server.vacate()

    def _end(self, ending: Ending) -> None:
        if os.getpid() != self._owner:
            return
        with self._lock:
            life = self._life
        if life:
            life.end(ending)

    def _check_process(self) -> None:
        if os.getpid() != self._owner:
            raise ForkedError(self._owner)


class _Life:
    """One run of a background server, from a start to its end: the thread and its event loop."""

    def __init__(self, server: Server) -> None:
        check_threads()
        check_streams()
        self.started = threading.Event()
        self.ended = threading.Event()
        self.served = False
        self.failure: BaseException | None = None
        self.ending: Ending | None = None
        self._server = server
        try:
            self._loop = new_event_loop()
        except OSError as error:
            add_advice(error)
            raise
        self._loop.set_default_executor(ThreadPool(thread_name_prefix="pykvd-job"))
        self._living = self._loop.create_task(self._live())
        self.thread = threading.Thread(
            target=self._run, name=f"{THREAD} {server.config.name}", daemon=True
        )
        self.thread.start()

    def post(self, step: Callable[[], object]) -> None:
        """Schedule a function on the server's event loop; does nothing if that loop has ended."""
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(step)

    def end(self, ending: Ending) -> None:
        """Stop or kill the server, even while it starts, and wait for its thread to end."""
        if not self.ended.is_set():
            # gevent cannot join a thread that was started before its patches, so fail with a clear
            # error instead of hanging.
            check_threads()
        self.ending = ending
        self.post(self._living.cancel)
        self.thread.join()

    def _run(self) -> None:
        # Block signals in the server's thread, so that they reach the program. It may wait for one
        # with sigwait, or let SIGPIPE end the process.
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals() - OWN_SIGNALS)
        try:
            with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
                runner.run(asyncio.wait([self._living]))
                runner.run(self.ending() if self.ending else self._server._stop(0))
        except Exception as error:  # noqa: BLE001 - the program reads it
            self.failure = self.failure or error
        finally:
            self.started.set()
            self.ended.set()

    async def _live(self) -> None:
        try:
            await self._server.start()
        except Exception as error:  # noqa: BLE001 - raised to the caller of start
            self.failure = error
            return
        self.served = True
        self.started.set()
        self.failure = await self._server.wait_failed()
        _log.error("the embedded server has stopped", error=str(self.failure))


def serve(
    config: Config | None = None,
    *,
    data_dir: PathLike | None = None,
    port: int | EllipsisType | None = ...,
    timeout: Duration | None = None,
) -> BackgroundServer:
    """A server in a thread of this process; use it with `with`, or call `start` and `close`.

    Without arguments it listens on a free port of 127.0.0.1 and keeps its data in a temporary
    directory that is removed at the end, unsynced.

    Args:
        config: All flags of `pykvd`; the other arguments take precedence.
        data_dir: A directory to keep the data in, synced as by the command.
        port: The port of 127.0.0.1 to listen on; 0 for a free one; None for none, so that only
            `server.client()` can connect.
        timeout: Seconds that a start may wait for other members. Then it stops the server and
            raises TimeoutError, which names them. A member that has come by `join` also gets
            the time for which the leader may put off its promotion.

    Raises:
        TypeError, ValueError: an argument cannot be used; the text names it.

    """
    return BackgroundServer(Server(config, data_dir=data_dir, port=port, timeout=timeout))
