"""The daemon's control socket, whose own thread also responds while the server is not running."""

from __future__ import annotations

import os
import selectors
import signal
import socket
import threading
import time
from contextlib import suppress
from typing import cast

from pykvd.common import clocks
from pykvd.common.files import pinned_paths
from pykvd.common.logs import get_logger
from pykvd.common.version import VERSION
from pykvd.daemon import handover
from pykvd.daemon.callers import Arrival, Callers
from pykvd.daemon.protocol import (
    Failed,
    Files,
    Hello,
    Ready,
    Refused,
    Restart,
    Settings,
    Waiting,
    send,
)
from pykvd.daemon.settings import relocated

#: Seconds between checks for idleness.
TICK_S = 0.5
MAX_HELLO_BYTES = 1 << 20

_log = get_logger("daemon")


class Control:
    """Serves a daemon's control socket, and sends the process SIGTERM when it has to end."""

    def __init__(
        self,
        files: Files,
        pins: pinned_paths.Pins,
        seat: handover.Seat,
        settings: Settings,
        proposer: socket.socket | None,
    ) -> None:
        """Start serving the daemon's control socket, by which client processes attach to it.

        `proposer` is the caller whose settings or release are new here.
        """
        self._directory = files.directory
        self._pins = pins
        self._path = pins.pin(files.control)
        self._code = pinned_paths.Pins()
        self._code.pin(__file__)
        self._seat = seat
        self._lock = threading.Lock()
        self._callers: Callers[socket.socket] = Callers(VERSION, settings, clocks.monotonic())
        self._callers.proposers = {proposer} if proposer else None
        self._state: Waiting | Ready | Failed = Waiting("")
        self._selector = selectors.DefaultSelector()
        self._register(seat.listener)
        for caller, hello in seat.callers.items():
            self._register(caller)
            self._callers.adopt(caller, self._relocated(hello))
        self.announce(Waiting("it is starting"))
        threading.Thread(target=self._run, name="pykvd-control", daemon=True).start()

    @property
    def was_idle(self) -> bool:
        """Whether the daemon ends because it has no caller."""
        return self._callers.ending and not (self._callers.admitted or self._callers.successor)

    @property
    def has_older(self) -> bool:
        """Whether an application of an older release is attached."""
        with self._lock:
            return self._callers.has_older

    def announce(self, state: Waiting | Ready | Failed) -> None:
        """Tell the daemon's clients that its server is still starting, is ready or has failed.

        Later clients are told too. Once the start is over, this does nothing.
        """
        with self._lock:
            callers = self._callers
            is_repeated = isinstance(state, Waiting) and state == self._state
            if not isinstance(self._state, Waiting) or is_repeated or callers.ending:
                return
            self._state = state
            if isinstance(state, Ready):
                callers.proposers = None
            # Report a failed start only to the callers that asked for the new settings. The other
            # callers see this daemon end, and start one with the old settings.
            proposers = callers.proposers if isinstance(state, Failed) else None
            for caller in proposers or callers.admitted:
                send(caller, state)

    def close(self) -> None:
        """Remove the socket's file. The connections end with the process, as does its lock."""
        with self._lock, suppress(OSError):
            self._callers.ending = True
            if not self._callers.successor:
                pinned_paths.release(self._path)
                self._path.unlink()

    def _register(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self._selector.register(connection, selectors.EVENT_READ, bytearray())

    def _run(self) -> None:
        while True:
            events = self._selector.select(None if self._callers.admitted else TICK_S)
            with self._lock:
                was_ending = self._callers.ending
                for key, _ in events:
                    if key.fileobj is self._seat.listener:
                        self._accept()
                    else:
                        self._read(cast("socket.socket", key.fileobj), key.data)
                self._callers.tick(clocks.monotonic())
                if self._callers.ending and not was_ending:
                    self._end()

    def _end(self) -> None:
        callers = self._callers
        if callers.successor:
            _log.info("handing over to a new server")
            self._selector.unregister(self._seat.listener)
            for caller in callers.admitted:
                send(caller, Waiting("it is restarting"))
            # Pass the admitted clients' connections to the daemon that replaces this one. Clients
            # that connected while this daemon was ending are left out: they reconnect by
            # themselves.
            kept = {
                caller: hello
                for caller, hello in callers.hellos.items()
                if caller in callers.admitted or hello.role == "observer"
            }
            handover.give(callers.successor, self._seat._replace(callers=kept))
        elif callers.admitted:
            _log.warn("giving up this start, as the process that asked for it has")
        else:
            _log.info("stopping, as no process uses the directory")
        os.kill(os.getpid(), signal.SIGTERM)

    def _accept(self) -> None:
        try:
            self._register(self._seat.listener.accept()[0])
        except OSError:
            time.sleep(TICK_S)  # out of descriptors: the caller waits in the backlog

    def _read(self, caller: socket.socket, unread: bytearray) -> None:
        with suppress(OSError, ValueError, RecursionError):
            data = caller.recv(1 << 16)
            unread += data
            if data and len(unread) <= MAX_HELLO_BYTES:
                if unread.endswith(b"\n"):
                    self._greet(caller, Hello.parse(bytes(unread)))
                return
        self._callers.leave(caller, clocks.monotonic())
        self._selector.unregister(caller)
        caller.close()

    def _greet(self, caller: socket.socket, hello: Hello) -> None:
        if isinstance(self._state, Failed) or self._pins.loss():
            # This daemon has failed or lost its directory. Do not send the new client an error
            # whose cause may be gone by now: the client sees this daemon end, and starts another.
            return
        callers, hello = self._callers, self._relocated(hello)
        callers.has_lost_code = bool(self._code.loss())
        match callers.arrive(caller, hello):
            case Refused() as refusal:
                send(caller, refusal)
            case Arrival.ADMITTED:
                send(caller, self._state)
            case Arrival.RESTARTER:
                who = {"process": hello.process, "release": hello.release}
                _log.info("a caller needs a new server", **who)
                send(caller, Restart(optional=callers.suits(hello)))
            case Arrival.ASKS_AGAIN:
                caller.shutdown(socket.SHUT_RDWR)
            case Arrival.SUCCESSOR | Arrival.AWAITS_END:
                # These two kinds of caller get no response now. A replacing daemon gets this
                # daemon's sockets in `_end`, and a caller that waits for this daemon's end sees its
                # connection close at the exit.
                pass

    def _relocated(self, hello: Hello) -> Hello:
        origin = hello.directory or self._directory
        return hello._replace(
            settings=hello.settings and relocated(hello.settings, origin, self._directory),
            directory=self._directory,
        )
