"""The blocking client's connection, on a socket whose other end stays silent."""

import socket

import pytest

from pykvd.client.wire.limits import Times
from pykvd.client.wire.shared import Connection, over
from pykvd.common.clocks import monotonic
from pykvd.common.status import Code

EMPTY_SETTINGS = bytes.fromhex("000000 04 00 00000000")


@pytest.mark.parametrize("kind", ["unary", "stream"])
def test_a_failed_socket_send_closes_the_connection_even_if_no_thread_is_reading(kind):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        deadline = monotonic() + 60
        connection = Connection(ours, None, "localhost", Times().keepalive())
        theirs.sendall(EMPTY_SETTINGS)
        connection.await_handshake(deadline)
        call = connection.start("/a/stream", deadline, (), None)
        ours.shutdown(socket.SHUT_WR)
        if kind == "unary":
            call = connection.start("/a/unary", deadline, (), b"request")
        else:
            connection.send(call, b"message", last=False)
        connection.wait(call, deadline, over)
        assert (call.code, ours.fileno()) == (Code.UNAVAILABLE, -1)
