"""Checks for a server embedded in a program: options without effect, patched libraries."""

from __future__ import annotations

import asyncio
import os
import queue
import threading
from typing import TYPE_CHECKING

from pykvd.common.caller_warnings import warn_caller
from pykvd.common.clocks import monotonic
from pykvd.common.files.shortages import advice_for
from pykvd.config.catalog import OPTIONS
from pykvd.config.support import is_set, without_effect
from pykvd.store.wal import WalFailed

if TYPE_CHECKING:
    from pykvd.config import Config

USE_OPEN = "use pykvd.open(path), which runs one server for all processes"
#: If the event loop's clock differs from the system's by more seconds than this, a test library has
#: patched it.
FROZEN_S = 3600.0

_LOG_FLAGS = (
    "log-level",
    "log-format",
    "log-outputs",
    "enable-log-rotation",
    "log-rotation-config-json",
)
#: Flags that need a process of the server's own, with what to do instead.
_FOR_PROCESSES = {
    "workers": "use pykvd.open, or the command pykvd",
    **dict.fromkeys(_LOG_FLAGS, "configure the logger 'pykvd', or call pykvd.logs.open_log"),
}


def warn_of_options(config: Config) -> None:
    """Warn of options that have no effect in an embedded server, whose log may be unseen."""
    for flag, advice in _FOR_PROCESSES.items():
        if is_set(config, flag):
            warn_caller(
                f"{OPTIONS[flag].field_name} is not applied to an embedded server: {advice}"
            )
    for flag in without_effect(config):
        warn_caller(f"{OPTIONS[flag].field_name} is accepted but has no effect")


def add_advice(error: BaseException) -> None:
    """Add advice to an error's text, if the error is a lack of permissions or resources."""
    if not (
        isinstance(error, OSError | WalFailed) and (advice := advice_for(error, is_server=True))
    ):
        return
    if isinstance(error, OSError) and error.strerror:
        error.strerror += f" ({advice})"
    else:
        error.args = (f"{error} ({advice})",)


def check_threads() -> None:
    """Raise RuntimeError if threads or their queues are patched: the server would hang."""
    for each in (threading.get_ident, queue.SimpleQueue):
        if each.__module__.startswith(("gevent", "eventlet")):
            name = each.__module__.partition(".")[0]
            raise RuntimeError(f"an embedded server cannot run under {name}'s patches: {USE_OPEN}")


def check_streams() -> None:
    """Raise RuntimeError if descriptor 0, 1 or 2 is closed: libuv aborts if it reuses one."""
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            text = f"file descriptor {number} is closed: open {os.devnull} in its place"
            raise RuntimeError(text) from None


def warn_of_frozen_loop() -> None:
    """Warn if the running loop reads a patched clock, as under freezegun."""
    loop = asyncio.get_running_loop()
    if isinstance(loop, asyncio.BaseEventLoop) and abs(loop.time() - monotonic()) > FROZEN_S:
        warn_caller(
            "this event loop's clock is patched, and with it leases and elections: "
            "use pykvd.serve(), or freezegun's real_asyncio=True"
        )
