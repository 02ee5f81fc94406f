"""The ways in to a member: its own port, workers, JSON, and a gRPC proxy with or without namespace.

A client must get the same answers on all of them.
"""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from enum import StrEnum, auto
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.harness import stray
from tests.harness.forked import Forked
from tests.harness.json_channel import JsonChannel
from tests.harness.ports import free_port
from tests.harness.rpc import Client
from tests.harness.server import Kind, Server, running
from tests.harness.socket_channel import SocketChannel
from tests.harness.wait import wait_until

NAMESPACE = b"tenant/"


class Way(StrEnum):
    """How a client reaches the member."""

    MEMBER = auto()
    WORKERS = auto()
    JSON = auto()
    WEBSOCKET = auto()
    PROXY = auto()
    NAMESPACE = auto()


@dataclass(frozen=True)
class Entrance:
    """A member, and the address at which clients of one way connect."""

    way: Way
    server: Server
    endpoint: str

    @property
    def prefix(self) -> bytes:
        """What the member sees before the keys of this way's clients."""
        return NAMESPACE if self.way is Way.NAMESPACE else b""

    def connect(self) -> Client:
        """A new connection."""
        client = Client(self.endpoint)
        if self.way is Way.JSON:
            client.channel.close()
            client.channel = JsonChannel(self.endpoint)
        elif self.way is Way.WEBSOCKET:
            client.channel.close()
            client.channel = SocketChannel(self.endpoint)
        return client


@contextmanager
def entrance(kind: Kind, way: Way, flags: Sequence[str] = ()) -> Iterator[Entrance]:
    """A fresh member, with what a way needs in front of it."""
    with ExitStack() as stack:
        with pytest.MonkeyPatch.context() as patch:
            if way is Way.WORKERS:
                flags = (*flags, "--workers=2")
                # A killed server cannot remove the directory of its workers' socket.
                patch.setenv("TMPDIR", stack.enter_context(TemporaryDirectory()))
            server = stack.enter_context(running(kind, flags))
        endpoint = server.endpoint
        if way in {Way.PROXY, Way.NAMESPACE}:
            namespace = NAMESPACE.decode() if way is Way.NAMESPACE else ""
            own = f"--endpoints={endpoint}", f"--namespace={namespace}"
            endpoint = stack.enter_context(grpc_proxy(server.home, *own))
        yield Entrance(way, server, endpoint)


@contextmanager
def grpc_proxy(home: Path, *flags: str) -> Iterator[str]:
    """A process of `pykvd grpc-proxy`; yields its address."""
    address, path = f"127.0.0.1:{free_port()}", home / "proxy.log"
    with path.open("wb") as log:
        words = ["grpc-proxy", "start", f"--listen-addr={address}", *flags]
        process = Forked("pykvd", words, stdout=log.fileno(), stderr=log.fileno())
    try:
        wait_until(
            lambda: "listening for" in path.read_text() or process.poll() is not None, "the proxy"
        )
        assert process.poll() is None, path.read_text()
        yield address
    finally:
        process.kill()
        process.wait()
        stray.check_output(path.read_text())
