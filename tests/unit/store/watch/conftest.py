from collections.abc import Iterator

import pytest

from tests.unit.store.watch.served import Server
from tests.unit.store.watch.sessions import RecordingSession


@pytest.fixture
def server() -> Iterator[Server]:
    server = Server()
    yield server
    server.disk.remove()


@pytest.fixture
def session() -> RecordingSession:
    return RecordingSession()
