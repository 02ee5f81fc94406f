"""How many files and sockets the process may have open, and how many connections that leaves."""

from __future__ import annotations

import contextlib
import resource
from typing import NamedTuple

#: Descriptors kept for log, store, snapshots, listeners and handshakes, as many as in etcd.
RESERVED = 150
_MOST_CLIENTS = 20_000
_MOST_PEERS = 1024
_OPEN_MAX = 10_240


class Connections(NamedTuple):
    """Connection limits of the client listeners and of the peer listeners."""

    clients: int
    peers: int


def raise_limit() -> None:
    """Use all descriptors that the system allows the process, as Go's programs do."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # macOS reports no hard limit, and refuses a soft one above OPEN_MAX.
    soft = _OPEN_MAX if hard == resource.RLIM_INFINITY else hard
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def connections() -> Connections:
    """Divide the descriptors that are not reserved for files between clients and peers.

    Raises OSError if there are none.
    """
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    room = _MOST_CLIENTS * 2 if soft == resource.RLIM_INFINITY else soft - RESERVED
    if room <= 0:
        raise OSError("file descriptor limit of the process is too low; please set higher")
    peers = min(_MOST_PEERS, max(1, room // 8))
    return Connections(clients=min(_MOST_CLIENTS, max(1, room - peers)), peers=peers)
