"""A caller's connection to the daemon of a directory, which it finds or starts."""

from __future__ import annotations

import math
import os
import posix  # the tests of an application may patch `os.fstat`
import select
import socket
import sys
import weakref
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from pykvd.client.inputs import arguments
from pykvd.client.runtime.log import logger
from pykvd.client.runtime.threads import make_thread
from pykvd.common import clocks
from pykvd.common.files import layout
from pykvd.common.files.directories import refuse_cluster_folder
from pykvd.common.files.pinned_paths import Pins
from pykvd.common.forks import OpenFile
from pykvd.common.formats import WRITTEN_BY_NEWER
from pykvd.common.hints import unarchived, with_hint
from pykvd.common.sockets.unix_sockets import connect_unix
from pykvd.common.version import VERSION
from pykvd.daemon import spawning
from pykvd.daemon.changes import in_cluster
from pykvd.daemon.location import check_owner, directory_named, make_home
from pykvd.daemon.owned_locks import OwnedLocks
from pykvd.daemon.protocol import (
    LINGER_S,
    Failed,
    Files,
    Hello,
    Launched,
    OpenError,
    Ready,
    Refused,
    Response,
    Restart,
    Waiting,
    parse_response,
    send,
    stored_settings,
)
from pykvd.daemon.spawning import sleep
from pykvd.store import change_table

if TYPE_CHECKING:
    import threading
    from collections.abc import Callable, Iterator

    from pykvd.client.services.read_cache import ReadCache
    from pykvd.common.clocks import Duration
    from pykvd.config import Config

START_TIMEOUT_S = 60.0
#: Seconds between attempts to attach while another daemon starts, ends, or has other callers.
RETRY_S = 0.02
#: Seconds between checks of whether the daemon lives, or the client was closed.
CHECK_S = 0.25
#: Seconds to wait after a failed restart of the daemon before trying again.
BACKOFF_S = 3.0
#: How often a caller starts a daemon that dies without giving a reason.
STARTS = 3
_SILENT = "it does not answer"
_CLOSED = "the client is closed"


class _StoreLostError(OpenError):
    """The client's directory or store is no longer at its path."""


class Retry(NamedTuple):
    """The outcome of an attempt to attach that got no final response, and must be retried.

    `has_died` says that the daemon that the attempt launched has ended.
    """

    has_died: bool = False


#: The possible outcomes of an attempt to attach to a daemon.
Outcome: TypeAlias = Ready | Refused | Failed | Retry


class Attachment:
    """A client's connection to its directory's daemon, which keeps it running until `close`.

    It has no lock, which a fork or gevent could break. Threads that attach at once behave as
    separate processes do, and one of their connections is kept.
    """

    def __init__(self, directory: str, hello: Hello) -> None:
        self.files = Files(os.path.realpath(directory))
        self.endpoint = f"unix://{self.files.socket}"
        self._hello = hello._replace(step="return", directory=self.files.directory)
        self._connections: list[OpenFile] = []
        self._closed = self._was_alone = False
        #: The background thread that connects to a new daemon after the old daemon has ended. It
        #: goes on even if the client call that started it has timed out.
        self._start: threading.Thread | None = None
        self._waiting_for = _SILENT
        #: The time until which no restart of the daemon is tried, and why the last restart failed.
        self._backoff = (-math.inf, "")
        #: How many attempts in a row have found that the client's store was removed or replaced.
        self._losses = 0
        self._supervisor_pid = 0
        self._pins = Pins()
        self._store = Pins()
        self._finalizer = weakref.finalize(
            self, _release, self._connections, self._pins, self._store
        )
        self._finalizer.atexit = False
        self.owned_locks = OwnedLocks(self._pins.path(self.files.home))
        #: The read cache that the client has set, if any. Each newly attached daemon gives it the
        #: shared table that tells which cached keys have changed.
        self.cache: ReadCache | None = None
        self._prepare: Callable[[], object] | None = None

    @classmethod
    def of(cls, path: str | os.PathLike[str], config: Config | None) -> Attachment:
        """Create a client's link to a directory's daemon from the arguments of `pykvd.open`.

        Raises TypeError or ValueError for an invalid argument.
        """
        directory = directory_named(path)
        refuse_cluster_folder(directory)
        settings = None
        if config is not None:
            # Imported late, so that callers without a Config start sooner.
            from pykvd.daemon.settings import protected_settings  # noqa: PLC0415

            settings = protected_settings(Files(os.path.realpath(directory)), config)
        return cls(directory, Hello("application", VERSION, settings))

    def open(self, timeout: float, prepare: Callable[[], object] | None = None) -> None:
        """Register with the data directory's daemon, creating both if need be.

        Raises OpenError or TimeoutError. `prepare` may set `cache`. It is called once: while a new
        daemon starts, or else when a running one has responded.
        """
        deadline = clocks.monotonic() + timeout
        self._prepare = prepare
        try:
            make_home(self.files)
            self._attach(self._hello._replace(step="open"), deadline)
            self._pin_store()
        except OSError as error:
            kind = TimeoutError if isinstance(error, TimeoutError) else OpenError
            reason = "it is no directory" if isinstance(error, FileExistsError) else error
            raise kind(with_hint(f"cannot open {self.files.directory}: {reason}")) from None
        finally:
            self._prepare = None

    def _run_preparation(self) -> None:
        prepare = self._prepare
        self._prepare = None
        if prepare:
            prepare()

    def _follow(self, table: change_table.ChangeTable | None) -> None:
        if self.cache:
            self.cache.follow(table)
        elif table:
            table.close()

    def _pin_store(self) -> None:
        self._pins.pin(self.files.directory)
        self._store.pin(Path(self.files.directory, layout.MEMBER, layout.STORE))
        self._was_alone = not in_cluster(stored_settings(self.files))

    def _check_store(self) -> None:
        """Raise OpenError if the store was replaced: the client's revisions and leases are void."""
        if self._store.loss():
            settings = stored_settings(self.files)
            if settings.get("join") or (self._was_alone and in_cluster(settings)):
                # A cluster member's store may be replaced harmlessly, because the new store gets
                # the keys from the cluster. So stop checking that the old store is in place,
                # instead of failing the client.
                self._store.close()
        if loss := self._pins.loss() or self._store.loss():
            raise _StoreLostError(f"{loss}: open the directory again")

    def ensure(self, deadline: float) -> None:
        """Attach again if the daemon has ended; raises OSError.

        At the deadline only the wait ends: the attaching goes on in the background.
        """
        if self._supervisor_pid:
            self._supervise()
        if any(map(_is_open, self._connections.copy())):
            self._check_store()
            return
        if not (self._is_starting() or clocks.monotonic() < self._backoff[0]):
            start = make_thread(self._keep_attaching, "pykvd-start")
            try:
                start.start()
            # No thread can start, as when Python exits, so attach in this thread.
            except RuntimeError:
                self._attach_again(deadline)
            self._start = start
        self._wait_for_start(deadline)
        if reason := self._backoff[1]:
            # Fail the client for good only if two attempts in a row found the store missing. One
            # miss may be harmless: a daemon that joins a cluster removes its store before it
            # records that it is joining.
            if self._losses > 1:
                # Import this client module late: at the top of the file it would delay the daemon's
                # launch, and by now it is loaded anyway.
                from pykvd.client.wire.reasons import PermanentDialError  # noqa: PLC0415

                raise PermanentDialError(reason)
            raise OpenError(reason)

    def _keep_attaching(self) -> None:
        # Retry with a timeout instead of waiting without one. If the process that launches the
        # daemon dies, a fork of this process may keep the connection to it open, and the wait would
        # never end.
        while not self._attach_again(clocks.monotonic() + START_TIMEOUT_S):
            pass

    def _attach_again(self, deadline: float) -> bool:
        """Try to attach to a daemon and record the outcome; returns False after a timeout.

        `ensure` reads the outcome.
        """
        try:
            self._attach(self._hello, deadline)
        except OSError as error:
            if str(error) != self._backoff[1] and not self._closed:
                logger().warning("cannot restart the server of %s: %s", self.files.directory, error)
            self._losses = self._losses + 1 if isinstance(error, _StoreLostError) else 0
            pause = BACKOFF_S if isinstance(error, OpenError) else 0
            self._backoff = clocks.monotonic() + pause, str(error)
            return not isinstance(error, TimeoutError)
        self._losses = 0
        self._backoff = -math.inf, ""
        return True

    def _is_starting(self) -> bool:
        return self._start is not None and self._start.is_alive()

    def _wait_for_start(self, deadline: float) -> None:
        # Poll instead of calling `join`: joining a thread from before gevent's patching would block
        # all greenlets.
        while self._is_starting():
            sleep(min(RETRY_S, self._left(deadline)))

    def _left(self, deadline: float) -> float:
        """Return the seconds until the deadline; raise TimeoutError after it."""
        if (left := deadline - clocks.monotonic()) <= 0:
            raise TimeoutError(f"the server is not ready in time: {self._waiting_for}")
        return left

    def close(self) -> None:
        """Detach from the daemon; forks of this process stay attached."""
        self._closed = True
        self.owned_locks.close()
        self._follow(None)
        _release(self._connections, self._pins, self._store)
        self._finalizer.detach()

    def wait_stopped(self, timeout: Duration) -> None:
        """Wait until no daemon runs; raises TimeoutError."""
        timeout = arguments.seconds("timeout", timeout)
        deadline = clocks.monotonic() + timeout
        # First wait for a restart in progress, whose daemon may not listen yet.
        self._wait_for_start(deadline)
        with (
            suppress(FileNotFoundError, ConnectionError),
            connect_unix(self.files.control, timeout) as connection,
        ):
            send(connection, Hello("observer", VERSION))
            connection.settimeout(max(deadline - clocks.monotonic(), RETRY_S))
            try:
                connection.recv(1)
            except TimeoutError:
                raise TimeoutError(
                    f"the server of {self.files.directory} is still in use"
                ) from None

    def check_archived(self) -> None:
        """Raise ArchiveError if the archive may lack the stopped daemon's last changes."""
        try:
            reason = Path(self.files.unarchived).read_bytes().decode(errors="replace")
        except OSError:
            return
        # Imported late, because most programs never get here.
        from pykvd.store.archive import ArchiveError  # noqa: PLC0415

        raise ArchiveError(unarchived(self.files.directory, reason))

    def _attach(self, hello: Hello, deadline: float) -> None:
        # If the daemon refuses this client because other clients prevent a restart, retry for a
        # while. They may be an application server's old workers, which end just after a reload has
        # started the new ones.
        retry_s = 0 if hello.step == "return" else LINGER_S
        refused_from = min(clocks.monotonic() + retry_s, deadline - CHECK_S)
        deaths = 0
        while deaths < STARTS:
            outcome = self._attempt(hello, deadline)
            if isinstance(outcome, Refused) and clocks.monotonic() < refused_from:
                outcome = Retry()
            match outcome:
                case Ready(has_port, table):
                    self._check_store()
                    self._run_preparation()
                    self._follow(None if self._closed else table)
                    if has_port or self._hello.role == "tool":
                        self._supervise()
                    return
                case Refused(reason) | Failed(reason):
                    raise OpenError(reason)
                case Retry(has_died):
                    if has_died:
                        deaths += 1
                    sleep(RETRY_S)
        raise OpenError(f"the server died {STARTS} times at its start: see {self.files.home}")

    def _attempt(self, hello: Hello, deadline: float) -> Outcome:
        """Make one attempt to attach: to the running daemon, or else to a newly launched one."""
        if self._closed:
            raise OpenError(_CLOSED)
        if not os.path.isdir(self.files.home):
            raise _StoreLostError("the directory was removed or renamed")
        self._check_store()
        if os.geteuid():
            check_owner(self.files.home)
        return self._connect(hello, deadline) or self._launch(hello, deadline)

    def _connect(self, hello: Hello, deadline: float) -> Outcome | None:
        """Connect to the running daemon and return its response; None if no daemon is running.

        The connection is kept if the daemon is ready.
        """
        try:
            connection = connect_unix(self.files.control, CHECK_S)
        except (FileNotFoundError, ConnectionError, BlockingIOError):
            return None
        with connection:
            for response in self._ask(connection, hello, deadline):
                match response:
                    case Restart(optional):
                        return self._restart(connection, deadline, optional=optional)
                    case Ready():
                        _close_all(self._connections)
                        status = posix.fstat(connection.fileno())
                        self._connections.append(OpenFile(connection.detach(), status))
                        if self._closed:
                            _close_all(self._connections)
                        return response
                    case Failed() if not _concerns(hello, response):
                        # The daemon that failed to start was of another release, so retry: once it
                        # has ended, this client can launch a daemon of its own release.
                        pass
                    case Refused() | Failed():
                        return response
        return Retry()

    def _restart(
        self, restart_connection: socket.socket, deadline: float, *, optional: bool
    ) -> Outcome:
        try:
            return self._launch(self._hello._replace(step="take over"), deadline)
        except OpenError:
            if not optional:
                raise
            return self._connect(self._hello, deadline) or Retry()
        finally:
            with suppress(OSError):
                # Shut the connection down: after a mere close, a fork of this process would keep it
                # open.
                restart_connection.shutdown(socket.SHUT_RDWR)

    def _launch(self, hello: Hello, deadline: float) -> Outcome:
        check_owner(self.files.home)
        launcher, connection = spawning.spawn(self.files.directory)
        child = launcher
        output = ""
        try:
            for response in self._ask(connection, hello, deadline):
                match response:
                    case Launched(pid):
                        spawning.reap(child, exiting=True)
                        # Remember the daemon's process id: if this is a container's first process,
                        # the daemon becomes its child and has to be reaped.
                        child = pid
                        self._run_preparation()
                    case Ready(table=table):
                        if table:
                            table.close()
                        # Open a new connection to the daemon instead of keeping the one from its
                        # launch. If this process forked during the launch, the fork has both ends
                        # of that connection, so it would not close when the daemon dies.
                        return self._connect(self._hello, deadline) or Retry()
                    case Refused() | Failed():
                        return response
                    case str():
                        output = response
        finally:
            connection.close()
            if child:
                spawning.reap(child, exiting=self._closed and child == launcher)
        if child == launcher and output:
            raise OpenError(f"sys.executable did not run pykvd: {output}")
        return Retry(has_died=bool(child))

    def _ask(
        self, connection: socket.socket, hello: Hello, deadline: float
    ) -> Iterator[Response | str]:
        """Send the daemon a `Hello`, and yield its responses until the connection ends."""
        send(connection, hello._replace(process=_this_process()))
        unread = b""
        self._waiting_for = _SILENT
        while not self._closed:
            connection.settimeout(min(self._left(deadline), CHECK_S))
            try:
                data, table = change_table.receive(connection, 1 << 16)
            except TimeoutError:
                continue
            except ConnectionError:
                return
            if not data:
                return
            *lines, unread = (unread + data).split(b"\n")
            for response in [each for line in lines if (each := _parse(line))]:
                if isinstance(response, Waiting):
                    self._waiting_for = response.reason
                yield response._replace(table=table) if isinstance(response, Ready) else response
        raise OpenError(_CLOSED)

    def _supervise(self) -> None:
        """Start a thread that restarts the daemon when it ends, even while the client is idle."""
        if self._supervisor_pid == os.getpid():
            return
        self._supervisor_pid = os.getpid()
        weak = weakref.ref(self)

        def run() -> None:
            while (attachment := weak()) and not attachment._closed:
                with suppress(OSError):
                    attachment.ensure(-math.inf)
                del attachment
                sleep(CHECK_S)

        make_thread(run, "pykvd-supervisor").start()


def _concerns(hello: Hello, failure: Failed) -> bool:
    """Whether a client must give up after a daemon's failed start, instead of launching its own."""
    if failure.release == VERSION:
        return True
    # A daemon of another release has failed to start. An application then launches a daemon of its
    # own release, but a tool such as pykvctl does so only if the failed release was too old to read
    # the data.
    return hello.role == "tool" and WRITTEN_BY_NEWER not in failure.reason


def _this_process() -> str:
    program = os.path.basename(str(next(iter(sys.argv), "")))
    name = "python" if program in {"", "-c", "__main__.py"} else program
    return f"process {os.getpid()} ({name}) on {socket.gethostname()}"


def _parse(line: bytes) -> Response | str | None:
    """Parse a line from the daemon: a response, or else text that Python itself printed."""
    try:
        return parse_response(line)
    except ValueError:
        return line.decode(errors="replace").strip()


def _is_open(connection: OpenFile) -> bool:
    """Return whether a control connection still leads to a running daemon.

    After `Ready`, a connection becomes readable only when its daemon ends or hands over.
    """
    # Under eventlet use the original `poll`: eventlet removes it, and its `select` refuses a socket
    # that another greenlet waits for.
    patcher = sys.modules.get("eventlet.patcher")
    poll = patcher.original("select").poll() if patcher else select.poll()
    try:
        poll.register(connection.descriptor, select.POLLIN)
    # If another thread has closed the connection, it counts as not open.
    except ValueError:
        return False
    return connection.is_open() and not poll.poll(0)


def _release(connections: list[OpenFile], *pins: Pins) -> None:
    _close_all(connections)
    for each in pins:
        each.close()


def _close_all(connections: list[OpenFile]) -> None:
    with suppress(IndexError):
        while True:
            connections.pop().close()
