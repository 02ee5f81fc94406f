"""Runs the ordinary server as a directory's daemon."""

from __future__ import annotations

import asyncio
import errno
import gc
import os
import signal
import sys
import time
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from pykvd.common.files import durable, layout
from pykvd.common.files.modes import make_private
from pykvd.common.files.pinned_paths import Pins
from pykvd.common.formats import NewerFormatError
from pykvd.common.interpreter import GC_THRESHOLDS
from pykvd.common.logs import get_logger, open_log
from pykvd.common.logs.rotation import RotationConfig
from pykvd.common.timer_coalescing import sleep_on_beat
from pykvd.common.version import VERSION
from pykvd.config.checks import check
from pykvd.config.paths import pinned_log_outputs
from pykvd.daemon import handover
from pykvd.daemon.changes import in_cluster, is_older
from pykvd.daemon.control import Control
from pykvd.daemon.preloading import preload
from pykvd.daemon.protocol import Failed, Launched, OpenError, Ready, Waiting, send, stored_settings
from pykvd.daemon.settings import remember, remembered, server_config
from pykvd.store.change_table import TableWriter

if TYPE_CHECKING:
    import socket

    from pykvd.config import Config
    from pykvd.daemon.protocol import Files, Hello, Settings
    from pykvd.server.member import Server

#: Seconds between reports of what the start waits for.
REPORT_S = 0.2
#: Seconds between the daemon's checks of its running server.
CHECK_S = 1.0
#: A daemon with a single-member store fails if it finds a different cluster at its configured peer
#: addresses in more than this many checks in a row.
SEPARATE_CHECKS = 2

_log = get_logger("daemon")


def run(files: Files, seat: handover.Seat | None, starter: socket.socket, hello: Hello) -> int:
    """Run the daemon until no client is left, and return its exit code; raises if it cannot start.

    Without a `seat` it takes that of the running daemon.
    """
    gc.set_threshold(*GC_THRESHOLDS)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    if is_older(VERSION, hello.release):
        raise OpenError(
            f"pykvd {VERSION} is installed, and this process has {hello.release}: restart it"
        )
    pins = _pin(files)
    last, settings = _last_and_next(files, hello)
    config = server_config(files, settings)
    check(config)
    rotation = None
    if config.enable_log_rotation:
        rotation = RotationConfig.parse(config.log_rotation_config_json)
    is_new = not seat or settings != last
    if not (seat := seat or _take_over(files, hello)):
        send(starter, Launched(0))
        return 0
    outputs = pinned_log_outputs(config, pins)
    with open_log(config.log_level, config.log_format, outputs, rotation, background=True):
        make_private(pins.path(files.home))
        if in_cluster(settings) and not in_cluster(last or {}):
            from pykvd.daemon.joining import drop_unwritten  # noqa: PLC0415 - imports the server

            drop_unwritten(config, pins)
        if config.listen_peer_urls and not Path(files.directory, layout.MEMBER).exists():
            # Save the settings of a new cluster member before its first start. Otherwise a later
            # caller without a Config would start a single-member store here.
            remember(files, settings, pins)
        seat = seat._replace(callers={**seat.callers, starter: hello})
        control = Control(files, pins, seat, settings, starter if is_new else None)
        return _Daemon(files, pins, settings, config, control, hello).serve()


def _last_and_next(files: Files, hello: Hello) -> tuple[Settings | None, Settings]:
    """Return the daemon's settings at its previous start, if usable, and those for this start."""
    try:
        last = remembered(files, hello)
    except (OSError, NewerFormatError):
        if hello.settings is None:
            raise
        return None, hello.settings
    # A client that reconnects after its daemon has ended starts the new daemon with the settings
    # saved in the directory, not with its own: another client may have changed them since.
    keeps = hello.step == "return" and os.path.exists(files.settings)
    return last, last if keeps or hello.settings is None else hello.settings


def _take_over(files: Files, hello: Hello) -> handover.Seat | None:
    # Import the server before taking over, while the old daemon still serves, to keep the pause in
    # service short.
    from pykvd.server import process  # noqa: PLC0415

    process.raise_limit()
    if seat := handover.take(os.path.basename(files.control), hello):
        seat.write_pid()
    return seat


def _pin(files: Files) -> Pins:
    """Open the data directory for the process's lifetime, so that it is found even if moved."""
    pins = Pins()
    pins.pin(files.directory)
    home = pins.pin(files.home)
    if not (pins.pin(files.lock).exists() and home.samefile(os.curdir)):
        raise OpenError("the directory was removed or renamed")
    return pins


def _make_table(config: Config) -> TableWriter | None:
    """Create the shared table that tells clients which cached keys changed; None if unavailable."""
    if sys.platform == "linux" and not config.require_auth:
        try:
            return TableWriter()
        except OSError as error:
            _log.warn("clients cannot answer repeated reads from memory", error=str(error))
    return None


class _Daemon:
    """Runs the server in the daemon's process, and tells callers how its start goes."""

    def __init__(
        self,
        files: Files,
        pins: Pins,
        settings: Settings,
        config: Config,
        control: Control,
        starter: Hello,
    ) -> None:
        #: Whether this daemon replaces a server whose clients are still open.
        self._has_old_clients = starter.step in {"return", "take over"}
        self._files = files
        self._pins = pins
        self._settings = settings
        self._config = config
        self._control = control
        self._has_port = len(config.listen_urls) > 1
        #: The file with the Raft term and the time at which the daemon last stopped for lack of
        #: callers. `_downtime` reads it.
        self._stopped = pins.path(files.stopped)
        self._term = 0
        self._table = _make_table(config)
        self._ready = asyncio.Event()
        #: The server, set once it has started and so may have taken writes; None before that.
        self._served: Server | None = None

    def serve(self) -> int:
        # Imported late, so that the control socket serves callers during the import.
        from pykvd.server import process  # noqa: PLC0415
        from pykvd.server.unattended import Unattended  # noqa: PLC0415

        holds = self._holds_level and Path(self._files.directory, layout.MEMBER).exists()
        try:
            code = process.run(
                replace(self._config, hold_level=True) if holds else self._config,
                beside=self._follow,
                on_failure=lambda reason: self._control.announce(Failed(reason)),
                pins=self._pins,
                unattended=Unattended(
                    self._pins.path(self._files.leases),
                    self._downtime,
                    table=self._table,
                ),
            )
            if self._served and not code:
                self._record_unarchived(self._served._unarchived)
            if self._term and self._control.was_idle and not code:
                # Recording the time of the stop is optional, so ignore a failure, as on a full
                # disk.
                with suppress(OSError):
                    durable.write_file(self._stopped, f"{self._term} {time.time()}\n".encode())
        except Exception:
            _log.exception("the daemon has failed")
            raise
        finally:
            self._control.close()
        return code

    def _record_unarchived(self, reason: str) -> None:
        """Write to a file why the backup archive may lack the last changes, or remove that file.

        `wait_stopped` may be called after this process has ended.
        """
        file = self._pins.path(self._files.unarchived)
        # On a full disk the file cannot be written, which must not fail the daemon.
        with suppress(OSError):
            if reason and self._config.backup_to:
                durable.write_file(file, reason.encode(errors="replace"))
            else:
                file.unlink(missing_ok=True)

    @property
    def _holds_level(self) -> bool:
        return self._config.hold_level or self._control.has_older

    async def _follow(self, server: Server) -> None:
        await asyncio.gather(self._follow_start(server), self._look_after(server))

    async def _look_after(self, server: Server) -> None:
        await self._ready.wait()
        preload()
        separate = 0
        while True:
            await sleep_on_beat(CHECK_S)
            if node := server._node:
                node.feature_level.hold(holds=self._holds_level)
                # If two single-member stores find each other at their peer addresses, one must
                # fail, preferably the one that is just starting. So a running store fails only
                # after several checks in a row.
                separate = separate + 1 if node.event_log.joinable else 0
                if separate > SEPARATE_CHECKS:
                    self._fails_if_separate(server)

    def _fails_if_separate(self, server: Server) -> bool:
        # Imported late, because it imports the server.
        from pykvd.daemon.joining import separation  # noqa: PLC0415

        running = server._running
        if running and (error := separation(running, self._files.directory)):
            running.fail(error)
            return True
        return False

    async def _follow_start(self, server: Server) -> None:
        # Imported late, so that the control socket serves callers during the import.
        from pykvd.daemon import reaper  # noqa: PLC0415

        reporting = asyncio.create_task(self._report(server))
        try:
            await server.wait_ready()
        # Do not report a failed start here: `on_failure` sends its error to the callers.
        except Exception:  # noqa: BLE001
            return
        finally:
            reporting.cancel()
        running = server._running
        if running and running.node and running.maintenance and not self._fails_if_separate(server):
            # Do not compact if clients of the previous server are still open: their watches need
            # the history to resume.
            if not self._has_old_clients:
                await running.maintenance.catch_up()
            self._term = running.node.applier.header.term
            home = self._pins.path(self._files.home)
            await reaper.reap(server, home)
            self._served = server
            # Write a file now that says that the backup archive may lack the last changes, because
            # a crash would leave no chance to write it. An orderly stop replaces or removes the
            # file.
            self._record_unarchived("its server has failed or was killed")
            self._finish_start()
            await reaper.keep_reaping(server, home)

    def _finish_start(self) -> None:
        try:
            # Store the settings only after a successful start, so that a Config that fails does not
            # fail later callers without one.
            remember(self._files, self._settings, self._pins)
        except OSError as error:
            # A full disk need not stop reads, as long as the stored settings are still right.
            is_full = error.errno in {errno.ENOSPC, errno.EDQUOT}
            if not (is_full and stored_settings(self._files) == self._settings):
                self._control.announce(Failed(str(error)))
                return
        self._control.announce(Ready(self._has_port, self._table))
        self._ready.set()

    async def _report(self, server: Server) -> None:
        while not self._fails_if_separate(server):
            await asyncio.sleep(REPORT_S)
            self._control.announce(Waiting(server.waiting_for))

    def _downtime(self, term: int) -> float:
        """Return the seconds for which the server was stopped without clients; 0 if unknown.

        No lease can have had a holder in that time.
        """
        with suppress(OSError, ValueError):
            last_term, stopped = map(float, self._stopped.read_text().split())
            # Each start raises the Raft term by one. So if the term is just one higher, no other
            # server has used the directory since the recorded stop.
            if term == last_term + 1 and not self._has_port:
                return max(0.0, time.time() - stopped)
        return 0.0
