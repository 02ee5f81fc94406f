"""Both clients have the same surface, and importing it loads no server."""

from __future__ import annotations

import inspect
import subprocess
import sys
from typing import TYPE_CHECKING

import pytest

import pykvd.client
from pykvd.client import AsyncClient, Client
from pykvd.client.aio import admin as aio_admin
from pykvd.client.aio import lease as aio_lease
from pykvd.client.aio import live as aio_live
from pykvd.client.aio import queues as aio_queues
from pykvd.client.aio import recipes as aio_recipes
from pykvd.client.aio import stm as aio_stm
from pykvd.client.aio import watch as aio_watch
from pykvd.client.sync import admin, lease, live, queues, recipes, stm, watch

if TYPE_CHECKING:
    from pathlib import Path

SHARED = {
    "pykvd.common.etcd.keyrange",
    "pykvd.common.etcd.methods",
    "pykvd.common.status",
    "pykvd.net.transport",
    "pykvd.net.transport.client_call",
    "pykvd.net.transport.client_connection",
    "pykvd.net.transport.frames",
    "pykvd.net.transport.grpc",
    "pykvd.net.transport.hpack",
    "pykvd.net.transport.huffman",
    "pykvd.net.transport.keepalive",
    "pykvd.net.transport.limits",
    "pykvd.common.version",
}
"""What the client has in common with the server, its peers and the command line."""
PAIRS = [
    (Client, AsyncClient),
    *(
        (getattr(plain, name), getattr(asynchronous, name))
        for plain, asynchronous, names in [
            (admin, aio_admin, ["Cluster", "Maintenance", "Auth", "SnapshotReader"]),
            (
                recipes,
                aio_recipes,
                ["Lock", "Semaphore", "Election", "Observer", "Barrier", "DoubleBarrier"],
            ),
            (queues, aio_queues, ["Claim", "Queue", "PriorityQueue"]),
            (live, aio_live, ["Mirror", "Registration"]),
            (lease, aio_lease, ["Lease"]),
            (watch, aio_watch, ["Watch"]),
            (stm, aio_stm, ["STM"]),
        ]
        for name in names
    ),
]


def public(kind: type) -> dict[str, object]:
    return {name: value for name, value in vars(kind).items() if not name.startswith("_")}


@pytest.mark.parametrize(("plain", "asynchronous"), PAIRS)
def test_sync_and_async_clients_have_the_same_methods_and_arguments(
    plain: type, asynchronous: type
) -> None:
    mine, theirs = public(plain), public(asynchronous)
    assert list(mine) == list(theirs)
    for name, value in mine.items():
        if inspect.isfunction(value):
            other = theirs[name]
            assert callable(other)
            assert _parameters(value) == _parameters(other), name


def _parameters(function: object) -> list[tuple[str, object, object]]:
    assert callable(function)
    parameters = inspect.signature(function).parameters.values()
    return [(one.name, one.kind, one.default) for one in parameters]


def test_every_name_in_all_can_be_imported() -> None:
    for name in pykvd.client.__all__:
        assert getattr(pykvd.client, name) is not None
    with pytest.raises(AttributeError):
        _ = pykvd.client.nothing


def test_dir_of_the_client_module_shows_exactly_its_public_names() -> None:
    shown = {name for name in dir(pykvd.client) if not name.startswith("_")}
    assert shown == set(pykvd.client.__all__)


@pytest.mark.long
def test_mypy_reports_misspelt_imports_from_the_package(tmp_path: Path) -> None:
    """A misspelt import is an error; what clients return can be named in annotations."""
    program = tmp_path / "program.py"
    program.write_text(
        "from pykvd import Clint\n"
        "from pykvd.client import Unavailble\n"
        "from pykvd.net.transport import Lmits\n"
        "from pykvd.client import Lease, Lock, Watch, Election, RangeResult, AsyncLock\n"
    )
    command = [sys.executable, "-m", "mypy", "--cache-dir", str(tmp_path), "--follow-imports"]
    done = subprocess.run(
        [*command, "silent", str(program)], capture_output=True, text=True, check=False
    )
    errors = [line for line in done.stdout.splitlines() if ": error:" in line]
    assert len(errors) == 3
    assert all(
        word in line for word, line in zip(("Clint", "Unavailble", "Lmits"), errors, strict=True)
    )


def test_importing_the_client_loads_neither_the_server_nor_asyncio() -> None:
    program = "import pykvd.client, sys; print(*sys.modules)"
    done = subprocess.run(
        [sys.executable, "-W", "error", "-c", program], capture_output=True, text=True, check=True
    )
    loaded = set(done.stdout.split())
    ours = {name for name in loaded if name.startswith("pykvd.")}
    ours -= {name for name in ours if name.startswith(("pykvd.client", "pykvd.pb"))}
    assert ours <= SHARED
    assert not loaded & {"asyncio", "lmdb", "uvloop", "grpc", "pykvd.client.aio"}
