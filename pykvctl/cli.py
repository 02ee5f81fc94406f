"""The entry point of the process: signals, streams, exit status.

It imports next to nothing, so that Ctrl-C is quiet from the first moment on.
"""

from __future__ import annotations

import gc
import os
import signal
import sys

# Defined here because importing it from `typing` would slow down the start.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn


def main() -> NoReturn:
    """Run pykvctl as a process: set up signals as etcdctl does, and exit with its status."""
    # Ctrl-C kills the process by the signal itself: nothing has to be undone, and shells and
    # `timeout` see the status they expect.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    if os.getpid() == 1:
        # The first process of a container gets only the signals that it handles.
        for number in (signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM):
            signal.signal(number, lambda number, _: os._exit(128 + number))
    # Run the garbage collector rarely: imported objects are permanent, and scanning them again and
    # again is 5 % of a short run.
    gc.set_threshold(50_000)
    try:
        from pykvctl.dispatch import run  # noqa: PLC0415
    except ImportError as error:
        from pykvctl.errors import needs_package  # noqa: PLC0415

        sys.exit(f"Error: {needs_package(error)}")
    except MemoryError:
        sys.exit("Error: out of memory")
    from pykvctl.terminal.interrupts import end_after_signals  # noqa: PLC0415
    from pykvctl.terminal.streams import NO_READER, standard_streams  # noqa: PLC0415

    streams = standard_streams()
    end_after_signals()
    environ = dict(os.environ)
    # Silence grpcio's log: behind a proxy it would repeat pykvctl's error line on standard error.
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    try:
        code = run(sys.argv[1:], streams, environ)
    except BrokenPipeError:
        code = NO_READER
        # SIGPIPE was ignored until now, so that a server that closes a connection cannot kill this
        # process. Now that the output has no reader, end by SIGPIPE as etcdctl does.
        if hasattr(signal, "SIGPIPE"):
            signal.signal(signal.SIGPIPE, signal.SIG_DFL)
            signal.raise_signal(signal.SIGPIPE)
    # Everything is written and closed; shutting down the interpreter would cost another 20 ms.
    os._exit(code)
