"""A disk with little bandwidth, for real processes (`disk.c`)."""

import ctypes
import mmap
import subprocess
from pathlib import Path


class State(ctypes.Structure):
    """What the processes on a disk share with the test."""

    _fields_ = (
        ("rate", ctypes.c_long),  # bytes a second; 0 for no limit
        ("varies", ctypes.c_long),  # with a rate, each sync takes 4 to 30 ms more
        ("syncs", ctypes.c_long),  # made while there was a rate
        ("hangs", ctypes.c_long),
        ("written", ctypes.c_long),
        ("burst", ctypes.c_long),  # the most unsynced bytes of a file, which the log may wait for
        ("busy_until_ns", ctypes.c_long),
    )


class Disk:
    """A command that begins with `launcher` has all its files on this disk. Needs `cc`."""

    def __init__(self, home: Path) -> None:
        library, file = home / "disk.so", home / "disk.state"
        source = Path(__file__).with_suffix(".c")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
        file.write_bytes(State())
        with file.open("r+b") as opened:
            self._map = mmap.mmap(opened.fileno(), 0)
        self.state = State.from_buffer(self._map)
        self.launcher = ("env", f"LD_PRELOAD={library}", f"DISK_STATE={file}")

    def close(self) -> None:
        """Unmap the state."""
        del self.state
        self._map.close()
