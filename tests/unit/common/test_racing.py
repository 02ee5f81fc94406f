"""What a failed connection says about the server: only refusals alone mean that it is absent."""

import errno
import socket
import sys

import pytest

from pykvd.common.sockets.racing import PartlyRefusedError, race
from tests.harness.ports import free_port

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8")

REFUSING, SILENT, ALSO_REFUSING = "127.0.0.1", "127.0.0.2", "127.0.0.3"


@pytest.fixture
def port():
    """A listener with a full backlog drops connections as a firewall does."""
    port = free_port()
    with socket.create_server((SILENT, port), backlog=0), socket.create_connection((SILENT, port)):
        yield port


@pytest.mark.parametrize(
    ("addresses", "kind"),
    [
        ([REFUSING, ALSO_REFUSING], ConnectionRefusedError),
        ([REFUSING, SILENT], PartlyRefusedError),
        ([SILENT], TimeoutError),
    ],
)
def test_connect_raises_connection_refused_only_if_every_address_of_the_host_refuses(
    port, addresses, kind
):
    with pytest.raises(kind) as raised:
        race("racing.test", port, addresses, 0.1 if SILENT in addresses else 60)
    assert raised.type is kind


def test_connect_fails_at_once_if_a_hosts_last_working_ip_refuses_while_another_ip_hangs(port):
    with socket.create_server((REFUSING, port)):
        race("crashed.test", port, [REFUSING], 60).close()
    with pytest.raises(PartlyRefusedError):
        race("crashed.test", port, [REFUSING, SILENT], 3600)


def test_an_immediate_network_unreachable_error_fails_the_connect(port, monkeypatch):
    monkeypatch.setattr(socket.socket, "connect_ex", lambda *_: errno.ENETUNREACH)
    with pytest.raises(OSError, match="unreachable"):
        race("racing.test", port, [REFUSING], 60)
