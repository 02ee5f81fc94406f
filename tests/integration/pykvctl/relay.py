"""A TCP relay whose server's answers can be altered or held up."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.harness import Server
from tests.harness.listener import Filter, forward, listening


@contextmanager
def relayed(server: Server, answers: Filter) -> Iterator[str]:
    """`host:port` of a relay to the server."""
    with listening(lambda client: forward(client, server.client_port, answers=answers)) as port:
        yield f"127.0.0.1:{port}"
