"""The options, the marker and the fixtures; the server is imported when it is first used.

Every run of pytest loads this module, so it uses nothing that old releases of pytest lack.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from pykvd import BackgroundCluster, BackgroundServer, Client, Config

MARKER = "pykvd"
_FAILED = "_pykvd_failed"
_UNSAFE = re.compile(r"[^A-Za-z0-9._-]+")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options."""
    group = parser.getgroup("pykvd", "etcd-compatible servers for tests")
    group.addoption(
        "--pykvd-keep-data",
        metavar="DIR",
        help="Keep the data directories of failed tests below DIR, one per test.",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Describe the marker."""
    config.addinivalue_line(
        "markers",
        f"{MARKER}(members=3, **flags): size of pykvd_cluster, and flags of the servers by the "
        "names of pykvd.Config",
    )


def pytest_collection_finish(session: pytest.Session) -> None:
    """Shield the servers now, before any fixture can patch something."""
    used = {name for item in session.items for name in getattr(item, "fixturenames", ())}
    if used & {"pykvd_server", "pykvd_cluster"}:
        with suppress(ImportError):  # the fixtures raise it
            from pykvd.testing.shielding import shield_servers  # noqa: PLC0415

            shield_servers()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Remember that a test failed, for the end of its fixtures."""
    outcome = yield
    if not outcome.excinfo and outcome.get_result().failed:
        setattr(item, _FAILED, True)


@pytest.fixture
def pykvd_server(request: pytest.FixtureRequest) -> Iterator[BackgroundServer]:
    """A new etcd-compatible server in this process, removed after the test.

    `endpoint` is its `host:port`, `client()` a client without a socket; it has the methods `stop`,
    `start`, `restart` and `kill`.
    """
    _require_unix()
    from pykvd import serve  # noqa: PLC0415 - a run without servers need not import one

    with _home(request) as home, serve(_config(request), data_dir=home, port=0) as server:
        yield server


@pytest.fixture
def pykvd_cluster(request: pytest.FixtureRequest) -> Iterator[BackgroundCluster]:
    """A new cluster of three servers in this process; `@pytest.mark.pykvd(members=5)` for five.

    Its members have `kill`, `pause`, `resume` and `restart`; `partition` and `heal` cut and restore
    the links between them; `leader()` waits for a leader.
    """
    _require_unix()
    from pykvd import serve_cluster  # noqa: PLC0415
    from pykvd.embedded.cluster import quick  # noqa: PLC0415

    size = _marked(request).get("members", 3)
    with _home(request) as home, serve_cluster(size, quick(_config(request)), data_dir=home) as it:
        yield it


@pytest.fixture
def etcd_client(pykvd_server: BackgroundServer) -> Iterator[Client]:
    """A `pykvd.Client` that connects to `pykvd_server` over its port, like an application."""
    from pykvd import Client  # noqa: PLC0415

    with Client(pykvd_server.endpoint) as client:
        yield client


def _require_unix() -> None:
    from pykvd.common.platforms import require_unix  # noqa: PLC0415

    try:
        require_unix("pykvd's server, and so this fixture,")
    except ImportError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None


def _marked(request: pytest.FixtureRequest) -> dict[str, Any]:
    """The marker's arguments; the marker closest to the test takes precedence."""
    arguments: dict[str, Any] = {}
    for marker in request.node.iter_markers(MARKER):
        arguments = {**marker.kwargs, **arguments}
    return arguments


def _config(request: pytest.FixtureRequest) -> Config:
    """The marker's options, without syncs: temporary data need not survive a power failure."""
    from pykvd import Config  # noqa: PLC0415

    flags = {name: value for name, value in _marked(request).items() if name != "members"}
    return Config(**{"unsafe_no_fsync": True, "listen_peer_urls": (), **flags})


@contextmanager
def _home(request: pytest.FixtureRequest) -> Iterator[Path]:
    """A directory for one test's data."""
    keep = request.config.getoption("--pykvd-keep-data")
    home = Path(tempfile.mkdtemp(prefix="pykvd-test-"))
    try:
        yield home
    finally:
        if keep and getattr(request.node, _FAILED, False):
            from pykvd.common.files.directories import path_meant  # noqa: PLC0415

            kept = _new_directory(Path(path_meant(keep)), _UNSAFE.sub("-", request.node.nodeid))
            shutil.copytree(home, kept, dirs_exist_ok=True)
            request.node.add_report_section("teardown", "pykvd", f"data kept in {kept}")
        shutil.rmtree(home, ignore_errors=True)


def _new_directory(parent: Path, name: str) -> Path:
    """A new directory of that name, with a number if one exists from an earlier run."""
    parent.mkdir(parents=True, exist_ok=True)
    for number in range(1, 10_000):
        path = parent / (name if number == 1 else f"{name}.{number}")
        try:
            path.mkdir()
        except FileExistsError:
            continue
        return path
    raise FileExistsError(parent / name)
