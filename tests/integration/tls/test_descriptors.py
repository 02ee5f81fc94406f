"""Connections without end do not take the descriptors that the store and the log need."""

from __future__ import annotations

import contextlib
import socket
from dataclasses import replace

import pytest

from pykvd.pb import rpc_pb2
from tests.harness import PYKVD, Client, Server, running, wait_until
from tests.harness.methods import PUT, STATUS
from tests.harness.server import ServerError
from tests.integration.tls.descriptors import limited, still_open


# Of 250 descriptors, 64 are kept for files, 15 for downloads, and 32 more from clients.
@pytest.mark.parametrize(("listener", "most"), [("client_port", 139), ("peer_port", 171 // 8)])
def test_excess_connections_are_refused_before_file_descriptors_run_out_and_puts_still_work(
    listener: str, most: int
) -> None:
    with running(replace(PYKVD, command=limited(250))) as server, contextlib.ExitStack() as stack:
        client = stack.enter_context(Client(server.endpoint))
        client.call(STATUS)
        sockets = [
            stack.enter_context(socket.create_connection(("127.0.0.1", getattr(server, listener))))
            for _ in range(200)
        ]
        wait_until(lambda: still_open(sockets) <= most, "connections to be refused")
        assert still_open(sockets) > most // 2
        client.call(PUT, rpc_pb2.PutRequest(key=b"k", value=b"v" * 1000))
        for each in sockets:
            each.close()
        wait_until(lambda: reachable(server), "the server to take connections again")


def reachable(server: Server) -> bool:
    with Client(server.endpoint) as client:
        return isinstance(client.attempt(STATUS), rpc_pb2.StatusResponse)


def test_a_too_low_file_descriptor_limit_stops_the_start_with_an_explanation() -> None:
    with pytest.raises(ServerError) as caught, running(replace(PYKVD, command=limited(100))):
        pass
    assert "file descriptor limit of the process is too low" in str(caught.value)
    assert "it is 100, and must be above 150" in str(caught.value)
