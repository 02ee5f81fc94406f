"""A distributed key-value store that speaks the etcd v3 gRPC API.

It has everything for running a server in a program and for connecting to one:

- `connect`, `connect_async`: a client of the directory or the cluster that a URL names.
- `open`, `open_async`: a client of a directory that any number of processes share.
- `serve`: a server in its own thread; `serve_cluster`: several.
- `Server`: a server on the running event loop.
- `Config`, `URL`: its options, named as the flags of the command `pykvd`.
- `DataDirLockedError`: raised when another server has the data directory.
- `ForkedError`: raised when a fork of the process uses its parent's server.
- `Client`, `AsyncClient`: clients of this or any etcd v3 server; `pykvd.client` has the rest.
- `EtcdError`: the base class of the errors of their calls.

Importing this package imports nothing else; each name is loaded when it is first used.

PYTEST_DONT_REWRITE: without this word, pytest warns if the package was imported before its run.
"""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pykvd.api.v3.in_process import ForkedError
    from pykvd.client import AsyncClient, Client, EtcdError
    from pykvd.config import URL, Config
    from pykvd.connecting import connect, connect_async
    from pykvd.daemon.aio import AsyncDatabase, open_async
    from pykvd.daemon.database import Database
    from pykvd.daemon.opening import open as open  # noqa: A004
    from pykvd.daemon.protocol import OpenError
    from pykvd.embedded.background import BackgroundServer, serve
    from pykvd.embedded.cluster import BackgroundCluster, serve_cluster
    from pykvd.server.member import Server
    from pykvd.store.wal.errors import DataDirLockedError

    __version__: str

# `open` is left out of `__all__`: after `from pykvd import *` it would hide the built-in function.
__all__ = [
    "URL",
    "AsyncClient",
    "AsyncDatabase",
    "BackgroundCluster",
    "BackgroundServer",
    "Client",
    "Config",
    "DataDirLockedError",
    "Database",
    "EtcdError",
    "ForkedError",
    "OpenError",
    "Server",
    "__version__",
    "connect",
    "connect_async",
    "open_async",
    "serve",
    "serve_cluster",
]

_HOMES = {
    "URL": "pykvd.config",
    "AsyncClient": "pykvd.client",
    "AsyncDatabase": "pykvd.daemon.aio",
    "BackgroundCluster": "pykvd.embedded.cluster",
    "BackgroundServer": "pykvd.embedded.background",
    "Client": "pykvd.client",
    "Config": "pykvd.config",
    "DataDirLockedError": "pykvd.store.wal.errors",
    "Database": "pykvd.daemon.database",
    "EtcdError": "pykvd.client",
    "ForkedError": "pykvd.api.v3.in_process",
    "OpenError": "pykvd.daemon.protocol",
    "Server": "pykvd.server.member",
    "connect": "pykvd.connecting",
    "connect_async": "pykvd.connecting",
    "open": "pykvd.daemon.opening",
    "open_async": "pykvd.daemon.aio",
    "serve": "pykvd.embedded.background",
    "serve_cluster": "pykvd.embedded.cluster",
}


def _load(name: str) -> object:
    # Imported late, to keep `import pykvd` as cheap as possible.
    from importlib import import_module  # noqa: PLC0415

    if name == "__version__":
        value: object = import_module("pykvd.common.version").VERSION
    elif name in _HOMES:
        _refuse_both_distributions()
        lazy = import_module("pykvd.common.lazy")
        lazy.require_installed(_HOMES[name], f"pykvd.{name}")
        value = lazy.load(_HOMES[name], name)
    else:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    globals()[name] = value
    return value


def _refuse_both_distributions() -> None:
    """Refuse pykvd beside pykvd-client: they own the same files, so each breaks the other."""
    package = os.path.dirname(__file__)
    if not os.path.exists(os.path.join(package, "server", "member.py")):
        return
    installed = (name.partition("-") for name in os.listdir(os.path.dirname(package)))
    if {"pykvd", "pykvd_client"} <= {name for name, _, rest in installed if rest.endswith("-info")}:
        raise ImportError(
            "both pykvd and pykvd-client are installed, and own the same files: run `pip uninstall "
            "pykvd pykvd-client`, then install one of them from a checkout, not from PyPI. "
            "pykvd includes the client"
        )


# Under pytest, which imports the plugin in every run, leave this check to `_load`.
if "pytest" not in sys.modules:
    _refuse_both_distributions()
else:
    # pytest rewrites the asserts of every package that ships a plugin. It cannot use installed
    # bytecode for that, so a fresh run would compile the whole server for seconds. There is no
    # public way to decline, so take our packages off the list of pytest's import hook.
    for _hook in sys.meta_path:
        getattr(_hook, "_must_rewrite", set()).difference_update({"pykvd", "pykvctl"})

if os.environ.get("PYKVD_PURE") == "1":
    import pykvd.common.pure as _pure  # noqa: F401 - it does its work when it is loaded

# Hide `__getattr__` from type checkers, which would then accept any name.
if not TYPE_CHECKING:
    __getattr__ = _load


def __dir__() -> list[str]:
    # Imported late, to keep `import pykvd` as cheap as possible.
    from pykvd.common.lazy import is_installed  # noqa: PLC0415

    return [
        *(name for name in (*__all__, "open") if name not in _HOMES or is_installed(_HOMES[name])),
        "__doc__",
        "__file__",
        "__name__",
        "__path__",
    ]
