"""A pytest plugin: occupies pykvd's default ports, so that a test which listens on one fails.

Otherwise such a test would fail only when another one happened to do the same at that moment.
"""

import socket
from contextlib import suppress

import pytest

_DEFAULT_PORTS = (2379, 2380)


def pytest_configure(config: pytest.Config) -> None:
    for port in _DEFAULT_PORTS:
        holder = socket.socket()
        config.add_cleanup(holder.close)
        # Bound without listening, so that a connection to the port is still refused. If binding
        # fails, another process occupies the port already.
        with suppress(OSError):
            holder.bind(("127.0.0.1", port))
