"""Either wildcard stands for both IP families, on every port."""

from __future__ import annotations

import socket

import pytest

from pykvd.proxy.forwarding import Forwarder
from tests.harness import PYKVD, free_port
from tests.harness.server import running


def has_ipv6() -> bool:
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        return False
    return True


pytestmark = pytest.mark.skipif(not has_ipv6(), reason="this machine has no IPv6 loopback")


def families(port: int) -> list[str]:
    """The loopback addresses at which a port is open."""
    found = []
    for family, host in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
        with socket.socket(family) as probe:
            if not probe.connect_ex((host, port)):
                found.append(host)
    return found


@pytest.mark.in_ci("hosts0-0", "hosts1-1")
@pytest.mark.parametrize(
    ("hosts", "workers"),
    [
        (["0.0.0.0"], 0),
        (["[::]"], 1),
        (["0.0.0.0", "[::]"], 0),
        pytest.param(["[::]"], 0, marks=pytest.mark.long),
        pytest.param(["[::]", "0.0.0.0"], 1, marks=pytest.mark.long),
        pytest.param(["0.0.0.0", "[::1]"], 0, marks=pytest.mark.long),
    ],
)
def test_every_wildcard_port_of_a_server_listens_on_ipv4_and_ipv6(
    hosts: list[str], workers: int
) -> None:
    ports = {kind: free_port() for kind in ("client", "client-http", "peer", "metrics")}
    flags = [
        f"--listen-{kind}-urls=" + ",".join(f"http://{host}:{port}" for host in hosts)
        for kind, port in ports.items()
    ]
    with running(PYKVD, [*flags, f"--workers={workers}"]) as server:
        for port in ports.values():
            assert families(port) == ["127.0.0.1", "::1"]
        assert "one IP family" not in server.log_text()


def test_a_wildcard_port_whose_ipv6_side_is_taken_listens_on_ipv4_with_a_log_line() -> None:
    port = free_port()
    with (
        socket.create_server(("::1", port), family=socket.AF_INET6),
        running(PYKVD, [f"--listen-metrics-urls=http://0.0.0.0:{port}"]) as server,
    ):
        assert "listening on one IP family only" in server.log_text()


async def test_the_tcp_gateway_on_a_wildcard_address_listens_on_ipv4_and_ipv6() -> None:
    forwarder = Forwarder([], 60.0)
    try:
        assert families(await forwarder.listen("0.0.0.0", 0)) == ["127.0.0.1", "::1"]
    finally:
        await forwarder.close()
