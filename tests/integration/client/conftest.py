"""Every scenario runs with both clients, against pykvd and against etcd.

Those that `matrix.py` names also run through proxies, load balancers and a slow link.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

from tests.harness import ETCD, PYKVD, Kind, Server
from tests.harness.intermediaries import Between, running_behind
from tests.integration.client import matrix
from tests.integration.client.blocked import Making

if TYPE_CHECKING:
    from collections.abc import Iterator

    from pykvd.client import Client


@pytest.hookimpl(trylast=True)
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Add a case for each intermediary that can serve a test; the direct case keeps its id."""
    test = metafunc.definition
    if test.path.name in matrix.FILES and "in_between" in metafunc.fixturenames:
        able = matrix.intermediaries_of(test.name)
        cases = [pytest.param(None, id=pytest.HIDDEN_PARAM)]
        cases += [pytest.param(each, id=f"via_{each}") for each in able]
        metafunc.parametrize("in_between", cases, indirect=True, scope="module")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Choose the combinations to run, and those for `make long`.

    CI tries the asynchronous client only with pykvd, and without an intermediary.
    """
    config.hook.pytest_deselected(items=list(filter(_is_etcd_behind_an_intermediary, items)))
    items[:] = [item for item in items if not _is_etcd_behind_an_intermediary(item)]
    for item in items:
        params = _params(item)
        is_async = params.get("make") == "async"
        if params.get("kind") is ETCD and is_async:
            item.add_marker(pytest.mark.long)
        intermediary = params.get("in_between")
        if intermediary and (is_async or not matrix.is_in_ci(item.originalname, intermediary)):
            item.add_marker(pytest.mark.long)


def _params(item: pytest.Item) -> dict[str, Any]:
    return item.callspec.params if hasattr(item, "callspec") else {}


def _is_etcd_behind_an_intermediary(item: pytest.Item) -> bool:
    params = _params(item)
    return params.get("kind") is ETCD and params.get("in_between") is not None


@pytest.fixture(scope="module", params=[PYKVD, ETCD], ids=lambda kind: kind.name)
def kind(request: pytest.FixtureRequest) -> Kind:
    """Which server; skipped by name where it is not installed."""
    found: Kind = request.param
    if not found.installed():
        pytest.skip(f"{found.name} is not installed (Debian: etcd-server)")
    return found


@pytest.fixture(scope="module")
def in_between(request: pytest.FixtureRequest) -> Between:
    """What stands between the clients and `server` or `own_server`."""
    return getattr(request, "param", None)


@pytest.fixture(scope="module")
def server(kind: Kind, in_between: Between) -> Iterator[Server]:
    """A server that scenarios share; each uses keys of its own."""
    with running_behind(in_between, kind) as server:
        yield server


@pytest.fixture
def own_server(kind: Kind, in_between: Between) -> Iterator[Server]:
    """A server that a scenario may stop, compact and lock up."""
    with running_behind(in_between, kind) as server:
        yield server


@pytest.fixture(params=["sync", "async"])
def make(request: pytest.FixtureRequest) -> Iterator[Making]:
    """Makes clients."""
    making = Making(request.param)
    try:
        yield making
    finally:
        making.close()


@pytest.fixture
def client(make: Making, server: Server) -> Client:
    """A client of the shared server."""
    return make(server.endpoint)


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """A prefix for the keys of one test."""
    return f"{request.node.name}/"


@pytest.fixture
def app(client: Client, name: str) -> Client:
    """A client that sees only the keys of one test."""
    return client.namespace(name)
