"""Imports the server's lazy modules early: a deployment may delete their files while it runs."""

import pkgutil
import threading
import time
from contextlib import suppress
from importlib import import_module

from pykvd.common.logs import get_logger
from pykvd.common.optional import import_zstd

#: Seconds before the daemon preloads its modules, so that a short script does not pay for them.
DELAY_S = 1.0
PACKAGES = ("api", "cluster", "common", "doctor", "net", "server", "store")
#: Libraries to preload because a request may need them. Those that an option needs are imported at
#: the start.
LIBRARIES = ("bcrypt", "ctypes", "encodings.idna", "lmdb._envid", "tempfile")

_log = get_logger("daemon")


def preload() -> None:
    """Start a thread that imports the rest of the server's modules after a short delay."""
    threading.Thread(target=_load_later, name="pykvd-preload", daemon=True).start()


def _load_later() -> None:
    time.sleep(DELAY_S)
    load()


def load() -> None:
    """Import the rest of the server's modules and read the console's files now."""
    for name in (*(f"pykvd.{each}" for each in PACKAGES), *LIBRARIES):
        _import(name)
    with suppress(ImportError):
        import_zstd()
    with suppress(ImportError, OSError):
        from pykvd.api.console.files import all_files  # noqa: PLC0415

        all_files()
    _log.debug("loaded the rest of the server")


def _import(name: str) -> None:
    with suppress(Exception):  # an optional part may be missing; its first use says so
        module = import_module(name)
        if name.startswith("pykvd."):
            for each in pkgutil.iter_modules(getattr(module, "__path__", ())):
                if each.name != "__main__":
                    _import(f"{name}.{each.name}")
