"""Servers for the tests of the command line, as the shared harness starts them."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness import ETCD, PYKVD, Kind, Server, running
from tests.integration.pykvctl.runner import run_cli
from tests.integration.pykvctl.services import Site, site_at

PEER_URL = "http://127.0.0.1:32380"

#: Member and cluster IDs follow from the advertised peer URL and the token. No peer dials it,
#: so the IDs of the transcripts can be had on any port.
GOLDEN_IDS = (
    "--name=n1",
    f"--initial-advertise-peer-urls={PEER_URL}",
    f"--initial-cluster=n1={PEER_URL}",
    "--initial-cluster-token=golden",
)


def installed_kinds() -> list[Kind]:
    """Our server, and a real etcd where there is one."""
    return [kind for kind in (PYKVD, ETCD) if kind.installed()]


def environment(server: Server) -> dict[str, str]:
    """The environment of this process with the server as the endpoint."""
    return os.environ | {"ETCDCTL_ENDPOINTS": server.endpoint}


@pytest.fixture(scope="module", params=installed_kinds(), ids=lambda kind: kind.name)
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    """A server with an empty store for all tests of a module."""
    with running(request.param) as started:
        yield started


@pytest.fixture(scope="module", params=installed_kinds(), ids=lambda kind: kind.name)
def guarded(request: pytest.FixtureRequest) -> Iterator[Server]:
    """A server with auth on. The user `ann` has the password `secret`, and only `routes/`."""
    with running(request.param, ["--bcrypt-cost=4"]) as started:
        for line in (
            *("user add root:r", "user grant-role root root", "user add ann:secret"),
            *("role add web", "role grant-permission web readwrite routes/ --prefix"),
            *("user grant-role ann web", "auth enable"),
        ):
            flags = f"--endpoints={started.endpoint}", "--command-timeout=60s"
            assert run_cli([*flags, *line.split()], {})[2] == 0
        yield started


@pytest.fixture
def site(server: Server, tmp_path: Path) -> Iterator[Site]:
    """A folder and a namespace for commands that serve until a signal."""
    with site_at(tmp_path, server.endpoint) as made:
        yield made
