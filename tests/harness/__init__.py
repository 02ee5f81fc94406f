"""Shared parts of the tests that talk to real servers: processes, RPCs and watch streams.

Nothing here knows which implementation answers: a `Server` is started from a `Kind`, and everything
else needs only its endpoint.
"""

from tests.harness.forked import Forked
from tests.harness.freezing import freeze, frozen
from tests.harness.ports import free_port
from tests.harness.rpc import Client, Failure
from tests.harness.server import (
    ETCD,
    PYKVD,
    Kind,
    SecureServer,
    Server,
    ServerError,
    kind_from_environment,
    newest_etcd,
    running,
)
from tests.harness.wait import eventually, wait_until
from tests.harness.watching import WatchStream

__all__ = [
    "ETCD",
    "PYKVD",
    "Client",
    "Failure",
    "Forked",
    "Kind",
    "SecureServer",
    "Server",
    "ServerError",
    "WatchStream",
    "eventually",
    "free_port",
    "freeze",
    "frozen",
    "kind_from_environment",
    "newest_etcd",
    "running",
    "wait_until",
]
