"""The options of every TCP connection, accepted or dialled. The figures are etcd's."""

import socket
from contextlib import suppress

#: Seconds of silence before the first keep-alive probe, seconds between probes, and their number.
IDLE_S = 30
INTERVAL_S = 15
PROBES = 9
#: Seconds after which the connection to a host that has vanished ends.
GIVE_UP_S = IDLE_S + INTERVAL_S * PROBES

_OPTIONS = {
    "TCP_NODELAY": 1,
    "TCP_KEEPIDLE": IDLE_S,
    # TCP_KEEPALIVE is the name of TCP_KEEPIDLE on macOS.
    "TCP_KEEPALIVE": IDLE_S,
    "TCP_KEEPINTVL": INTERVAL_S,
    "TCP_KEEPCNT": PROBES,
}


def set_tcp_options(sock: socket.socket | None) -> None:
    """Turn Nagle's algorithm off, and keep-alive on, so that no firewall forgets the connection."""
    if sock is None or sock.family not in {socket.AF_INET, socket.AF_INET6}:
        return
    # macOS refuses socket options once the peer has reset the connection.
    with suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _OPTIONS.items():
            if hasattr(socket, name):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
