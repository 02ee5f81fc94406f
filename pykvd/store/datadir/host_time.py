"""The host's clocks, and the time between two readings of them, also across a reboot."""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache, lru_cache
from pathlib import Path
from typing import NamedTuple

_UPTIME = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
#: adjtimex(2): its result for a clock that is not synchronised, and room for its structure.
_TIME_ERROR = 5
_TIMEX_BYTES = 512


class Time(NamedTuple):
    """Uptimes can be compared if their `boot` is the same, and not empty."""

    boot: str
    uptime: float
    wall: float
    is_synced: bool | None = None
    """Whether a time service keeps the wall clock right; None if the kernel does not say."""

    def is_same_boot(self, other: "Time") -> bool:
        """Whether the host is known not to have restarted in between."""
        return bool(self.boot) and self.boot == other.boot

    def since(self, then: "Time") -> float:
        """The seconds that have passed at least, as far as that can be known."""
        if self.is_same_boot(then):
            return self.uptime - then.uptime
        passed = max(0, self.wall - then.wall)
        # A host that never has a time service must trust its clock, or no downtime would count.
        is_doubtful = {self.is_synced, then.is_synced} == {True, False}
        return min(passed, self.uptime) if is_doubtful else passed


def host_time() -> Time:
    """Read the clocks."""
    uptime = time.clock_gettime(_UPTIME)
    return Time(_boot(), uptime, time.time(), _is_synced(int(uptime)))


@lru_cache(1)
def _is_synced(_second: int) -> bool | None:
    state = _clock_state()()
    return None if state < 0 else state != _TIME_ERROR


@cache
def _boot() -> str:
    words = []
    with suppress(OSError):
        for name in ("sys/kernel/random/boot_id", "self/timens_offsets"):
            words += Path("/proc", name).read_text().split()
    return " ".join(words)


@cache
def _clock_state() -> Callable[[], int]:
    """Linux's adjtimex, which only reads if it gets zeros; it returns -1 if it fails."""
    with suppress(OSError, ImportError, AttributeError):
        # A filter, such as systemd's @system-service, may end the process for this call.
        if b"Seccomp:\t2" not in Path("/proc/self/status").read_bytes():
            import ctypes  # noqa: PLC0415 - a Python may lack it

            call = ctypes.CDLL(None).adjtimex
            return lambda: call(ctypes.create_string_buffer(_TIMEX_BYTES))
    return lambda: -1
