"""The launcher: takes the directory's lock, detaches from its caller, and runs the server.

Its standard streams are a connection to the caller. Many may run at once, so it imports little
until it has the lock.
"""

import fcntl
import os
import socket
import sys
from contextlib import suppress
from os.path import basename

from pykvd.daemon.handover import Seat
from pykvd.daemon.protocol import Failed, Files, Hello, Launched, send

#: When the daemon starts, it empties the file that gets its stderr if that has this many bytes.
STDERR_BYTES = 1 << 20


def main(files: Files) -> int:
    """Lock the data directory, fork the daemon, and return an exit code.

    Both the launching process and the forked daemon return from this function.
    """
    _close_inherited()
    caller = socket.socket(fileno=os.dup(0))
    caller.setblocking(True)
    try:
        with caller.makefile("rb") as lines:
            hello = Hello.parse(lines.readline())
        os.chdir(files.home)  # relative names keep working if the folder is moved
        lock = _lock(files)
        if lock is None and hello.step != "take over":
            send(caller, Launched(0))
            return 0
        seat = None if lock is None else Seat(lock, _listen(files))
        _redirect(files)
        if os.fork():
            return 0
        os.setsid()
        send(caller, Launched(os.getpid()))
        if seat:
            seat.write_pid()
        from pykvd.daemon.process import run  # noqa: PLC0415

        return run(files, seat, caller, hello)
    # Send any error to the caller, which raises it.
    except Exception as error:  # noqa: BLE001
        send(caller, Failed(str(error) or repr(error)))
        return 1


def _close_inherited() -> None:
    try:
        end = max(map(int, os.listdir("/dev/fd"))) + 1
    except OSError:
        end = os.sysconf("SC_OPEN_MAX")
    os.closerange(3, end)


def _lock(files: Files) -> int | None:
    """Lock the directory until the process ends, and return the descriptor; None if taken."""
    # Ignore a failure to set the folder's mode here; the daemon warns of it once it has a log.
    with suppress(OSError):
        # Make the folder private at each start: copied folders and mounted volumes come with other
        # modes.
        os.chmod(os.curdir, 0o700)
    lock = os.open(basename(files.lock), os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return None
    return lock


def _listen(files: Files) -> socket.socket:
    with suppress(FileNotFoundError):
        os.unlink(basename(files.control))
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(basename(files.control))
    listener.listen(socket.SOMAXCONN)
    return listener


def _redirect(files: Files) -> None:
    with open(os.devnull, "rb") as nothing, open(basename(files.stderr), "ab") as output:
        if output.tell() >= STDERR_BYTES:
            output.truncate(0)
        for number, file in enumerate((nothing, output, output)):
            os.dup2(file.fileno(), number)


if __name__ == "__main__":
    os._exit(main(Files(sys.argv[1])))
