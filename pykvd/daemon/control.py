"""The daemon's control socket. It has a thread, to answer also before and after the server runs."""

from __future__ import annotations

import os
import selectors
import signal
import socket
import threading
import time
from contextlib import suppress
from typing import cast

from pykvd.common import clocks, held
from pykvd.common.logs import get_logger
from pykvd.common.version import VERSION
from pykvd.daemon.protocol import Files, Hello, Settings, send
from pykvd.daemon.users import Users

#: Seconds between checks for idleness.
TICK_S = 0.5
MAX_HELLO_BYTES = 1 << 20

_log = get_logger("daemon")


class Control:
    """Answers callers, and sends this process SIGTERM when it has to end."""

    def __init__(
        self,
        files: Files,
        holder: held.Holder,
        listener: socket.socket,
        starter: socket.socket,
        settings: Settings,
    ) -> None:
        self._holder = holder
        self._path = holder.hold(files.control)
        self._listener = listener
        self._lock = threading.Lock()
        self._users: Users[socket.socket] = Users(VERSION, settings, clocks.monotonic())
        self._users.admitted.add(starter)
        self._state: dict[str, object] = {"waiting": "it is starting"}
        self._selector = selectors.DefaultSelector()
        self._register(listener)
        self._register(starter)
        send(starter, **self._state)
        threading.Thread(target=self._run, name="pykvd-control", daemon=True).start()

    @property
    def was_idle(self) -> bool:
        """Whether the daemon ends because it has no user."""
        return self._users.ending

    def announce(self, **state: object) -> None:
        """Tell present and later users how the start goes, unless it is over."""
        with self._lock:
            if "waiting" in self._state and state != self._state:
                self._state = state
                for user in self._users.admitted:
                    send(user, **state)

    def close(self) -> None:
        """Remove the socket's file. The connections end with the process, as does its lock."""
        with self._lock, suppress(OSError):
            held.release(self._path)
            self._path.unlink()

    def _register(self, connection: socket.socket) -> None:
        connection.setblocking(False)
        self._selector.register(connection, selectors.EVENT_READ, bytearray())

    def _run(self) -> None:
        while True:
            events = self._selector.select(TICK_S)
            with self._lock:
                was_ending = self._users.ending
                for key, _ in events:
                    if key.fileobj is self._listener:
                        self._accept()
                    else:
                        self._read(cast(socket.socket, key.fileobj), key.data)
                self._users.tick(clocks.monotonic())
                if self._users.ending and not was_ending:
                    _log.info("stopping, as no process uses the directory")
                    os.kill(os.getpid(), signal.SIGTERM)

    def _accept(self) -> None:
        try:
            self._register(self._listener.accept()[0])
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
        self._users.leave(caller, clocks.monotonic())
        self._selector.unregister(caller)
        caller.close()

    def _greet(self, caller: socket.socket, hello: Hello) -> None:
        if "failed" in self._state or self._holder.loss():
            return  # the cause may be gone: the caller sees this daemon end, and starts another
        if reason := self._users.arrive(caller, hello):
            send(caller, refused=reason)
        elif caller in self._users.admitted:
            send(caller, **self._state)
