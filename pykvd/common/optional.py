"""What to say when this Python or this machine lacks something (docs/reference/platforms.md).

Import a module that a Python may lack where it is used, and log a fallback with `warn_once`.
"""

import os
import sys
from functools import cache
from importlib import import_module
from types import ModuleType

#: The modules that a build of Python omits if a C library is missing, each with that library's
#: Debian package.
_LIBRARIES = {
    "bz2": "libbz2-dev",
    "ctypes": "libffi-dev",
    "lzma": "liblzma-dev",
    "sqlite3": "libsqlite3-dev",
    "ssl": "libssl-dev",
    "zlib": "zlib1g-dev",
    "zstd": "libzstd-dev",
}
_WHEEL = "pip install --force-reinstall --only-binary :all:"


def remedy(error: ImportError) -> str:
    """Which optional module is missing and how to get it; empty for any other module."""
    name = (error.name or "").removeprefix("_")
    if name.startswith("backports"):
        return "this Python has no zstd: pip install backports.zstd"
    if name in _LIBRARIES:
        return f"this Python has no {name}: use one that was built with {_LIBRARIES[name]}"
    return ""


def import_zstd() -> ModuleType:
    """The module for zstd. Raises ImportError."""
    return import_module("compression.zstd" if sys.version_info >= (3, 14) else "backports.zstd")


@cache
def warn_once(effect: str, advice: str) -> None:
    """Warn, once per process, that a fallback is used in place of something that is missing."""
    from pykvd.common.logs import get_logger  # noqa: PLC0415 - most commands log nothing

    get_logger().warn(effect, advice=advice)


def warn_of_fallbacks() -> None:
    """Log the fallbacks that loaded libraries have taken by themselves, and a missing /proc."""
    crc32c = sys.modules.get("google_crc32c")
    if crc32c and crc32c.implementation == "python":
        warn_once(
            "google-crc32c runs as pure Python: starts, reads and writes are many times slower",
            f"{_WHEEL} google-crc32c",
        )
    protobuf = sys.modules.get("google.protobuf.internal.api_implementation")
    if protobuf and protobuf.Type() == "python":
        warn_once(
            "protobuf runs as pure Python: requests are slower",
            f"unset PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION, or {_WHEEL} protobuf",
        )
    if sys.platform == "linux" and not os.path.exists("/proc/self"):
        warn_once(
            "without /proc there are no process metrics, a container's memory limit is unknown, "
            "and syncs and scans are slower",
            "mount /proc",
        )
