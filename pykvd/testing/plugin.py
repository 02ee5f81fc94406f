"""The options, the marker and the fixtures; the server is imported when it is first used.

Every run of pytest loads this module, so it uses nothing that old releases of pytest lack.

The fixtures import from the modules that define a name. `pytester` unloads modules between its
runs, and the names that the package `pykvd` has cached would be those of an earlier run.

PYTEST_DONT_REWRITE: without this word, pytest warns if the module was imported before its run.
"""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from collections.abc import Generator, Iterator

    from pykvd import BackgroundCluster, BackgroundServer, Client

MARKER = "pykvd"
_FAILED = "_pykvd_failed"
_UNSAFE = re.compile(r"[^A-Za-z0-9._-]+")
#: The most characters of a test's ID that go into the name of the directory which keeps its data;
#: some file systems allow only 143 in a name.
_MAX_NAME = 130


@pytest.fixture
def pykvd_server(request: pytest.FixtureRequest) -> Iterator[BackgroundServer]:
    """A new etcd-compatible server in this process, removed after the test.

    `endpoint` is its `host:port`, `client()` a client without a socket; it has the methods `stop`,
    `start`, `restart` and `kill`, and `advance` lets TTLs and delays pass at once.
    """
    _require_server()
    from pykvd.embedded.background import serve  # noqa: PLC0415 - most runs need no server
    from pykvd.testing.marker import Marker  # noqa: PLC0415

    marker = Marker(request, MARKER)
    _share(marker.data_dir, "member")
    with (
        _home(request, marker.data_dir) as home,
        ExitStack() as ports,
        serve(marker.server_config(home, ports)) as server,
    ):
        yield server


@pytest.fixture
def pykvd_cluster(request: pytest.FixtureRequest) -> Iterator[BackgroundCluster]:
    """A new cluster of three servers in this process; `@pytest.mark.pykvd(members=5)` for five.

    Its members have `kill`, `pause`, `resume` and `restart`; `partition` and `heal` cut and restore
    the links between them; `leader()` waits for a leader.
    """
    _require_server()
    from pykvd.embedded.cluster import serve_cluster  # noqa: PLC0415
    from pykvd.testing.marker import Marker  # noqa: PLC0415

    marker = Marker(request, MARKER)
    with _home(request, marker.data_dir) as home:
        _share(marker.data_dir, "n1/member")
        with serve_cluster(marker.members, marker.cluster_config(), data_dir=home) as cluster:
            yield cluster


@pytest.fixture
def etcd_client(pykvd_server: BackgroundServer) -> Iterator[Client]:
    """A `pykvd.Client` that connects to `pykvd_server` over its port, like an application.

    If the marker gives the server TLS, or no address, the client connects without a socket.
    """
    from pykvd.client import Client  # noqa: PLC0415

    urls = pykvd_server.config.listen_client_urls
    is_plain = urls and not any(url.is_secure for url in urls)
    with Client(pykvd_server.endpoint) if is_plain else pykvd_server.client() as client:
        yield client


@pytest.fixture
def pykvd_url(pykvd_server: BackgroundServer) -> Iterator[str]:
    """The URL of `pykvd_server`, which is also in `PYKVD_URL` during the test.

    So `pykvd.connect()` reaches that server, in this process and in those that it starts.
    """
    urls = pykvd_server.config.listen_client_urls
    if not urls or any(url.is_secure for url in urls) or pykvd_server.endpoint.startswith("unix"):
        text = "pykvd_url needs http:// addresses in the marker's listen_client_urls"
        raise pytest.fail.Exception(text, pytrace=False)
    url = f"pykvd://{pykvd_server.endpoint}"
    # Do not use the fixture `monkeypatch`: a test that calls `monkeypatch.undo()` would restore the
    # original PYKVD_URL, which may name a real store.
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYKVD_URL", url)
        yield url


def _share(directory: str | os.PathLike[str] | None, own: str) -> None:
    """Create the subfolder `own` in `directory`, if that exists.

    `directory` is the `data_dir` of `@pytest.mark.pykvd`, which the fixtures `pykvd_server` and
    `pykvd_cluster` share. A server that finds other data there, but no folder of its own, assumes
    that it was given the wrong directory, and refuses to start.
    """
    if directory and os.path.isdir(directory):
        os.makedirs(os.path.join(directory, own), mode=0o700, exist_ok=True)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add pykvd's options to pytest's command line."""
    group = parser.getgroup("pykvd", "etcd-compatible servers for tests")
    group.addoption(
        "--pykvd-keep-data",
        metavar="DIR",
        help="Keep the data directories of failed tests below DIR, one per test.",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the `pykvd` marker, and check the options."""
    config.addinivalue_line(
        "markers",
        f"{MARKER}(members=3, **flags): size of pykvd_cluster, and flags of the servers by the "
        "names of pykvd.Config",
    )
    place = _place_for_kept_data(config)
    if place and place.exists() and not place.is_dir():
        raise pytest.UsageError(f"--pykvd-keep-data: {place} is not a directory")


def pytest_collection_finish(session: pytest.Session) -> None:
    """Shield the servers from mocks now, before any fixture of the run can patch something."""
    used = {name for item in session.items for name in getattr(item, "fixturenames", ())}
    if used & {"pykvd_server", "pykvd_cluster"}:
        # Where the server cannot be imported, the fixtures report that error to the tests that use
        # them.
        with suppress(ImportError):
            from pykvd.testing.shielding import shield_servers  # noqa: PLC0415

            shield_servers()


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, None]:
    """Remember that a test failed, so that its fixtures can keep its data when they end."""
    outcome = yield
    if not outcome.excinfo and outcome.get_result().failed:
        setattr(item, _FAILED, True)


def pytest_plugin_registered(plugin: object, manager: pytest.PytestPluginManager) -> None:
    """Register the `etcd_client` of each earlier plugin again after ours, so that it overrides it.

    pytest uses the fixture that was registered last, and loads installed plugins after those that
    a project names with `-p`. Later plugins and conftest.py take precedence anyway.
    """
    if getattr(plugin, "__name__", None) != __name__:
        return
    for name, earlier in manager.list_name_plugin():
        if isinstance(earlier, ModuleType) and not name.endswith("conftest.py"):
            for attribute, value in vars(earlier).items():
                if value is not etcd_client and _fixture_name(attribute, value) == "etcd_client":
                    holder = ModuleType(f"pykvd-etcd-client-of-{name}")
                    vars(holder)["etcd_client"] = value
                    manager.register(holder)
                    break


def _fixture_name(attribute: str, value: Any) -> str | None:
    """The name by which tests ask for a module's attribute; None if that is not a fixture."""
    if type(value) is not type(etcd_client):
        return None
    # Before pytest 8.4, a fixture was a function that kept its name in this attribute; later ones
    # have `name`.
    marker = getattr(value, "_pytestfixturefunction", None)
    return marker.name or attribute if marker else getattr(value, "name", None)


def _require_server() -> None:
    """Raise an error with the reason if this platform or installation cannot run a server."""
    from pykvd.common.platforms import require_unix  # noqa: PLC0415

    try:
        require_unix("pykvd's server, and so this fixture,")
    except ImportError as error:
        raise pytest.fail.Exception(str(error), pytrace=False) from None
    # The package explains a broken installation when one of its names is first used.
    from pykvd import Config  # noqa: F401, PLC0415


@contextmanager
def _home(request: pytest.FixtureRequest, given: str | Path | None) -> Iterator[Path]:
    """Yield a test's data directory: the `given` one, which is kept, or a temporary one."""
    home = Path(tempfile.mkdtemp(prefix="pykvd-test-") if given is None else given)
    try:
        yield home
    finally:
        parent = _place_for_kept_data(request.config)
        if parent and getattr(request.node, _FAILED, False):
            kept = home
            if given is None:
                kept = _new_directory(parent, _UNSAFE.sub("-", request.node.nodeid)[:_MAX_NAME])
                shutil.copytree(home, kept, dirs_exist_ok=True)
            request.node.add_report_section("teardown", "pykvd", f"data kept in {kept}")
        if given is None:
            shutil.rmtree(home, ignore_errors=True)


def _place_for_kept_data(config: pytest.Config) -> Path | None:
    """The directory of `--pykvd-keep-data`, or None without that option."""
    option = config.getoption("--pykvd-keep-data")
    if not option:
        return None
    from pykvd.common.files.directories import path_meant  # noqa: PLC0415

    # Resolve the option from where pytest was started, because a test may change the directory.
    return Path(config.invocation_params.dir, path_meant(option))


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
