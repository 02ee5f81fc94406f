"""A member that archives to memory, with a clock that the test sets."""

import math
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Self

from google.protobuf.message import Message

from pykvd.cluster.archiver.archiver import Archiver
from pykvd.cluster.node.machine import Machine
from pykvd.config import Config
from pykvd.server.wiring import source_of
from pykvd.store.archive import FullError, MissingError
from pykvd.store.archive.names import Name
from pykvd.store.archive.objects import Archive
from tests.harness import eventually
from tests.unit.cluster.node.running import propose, start_node

if TYPE_CHECKING:
    from pykvd.cluster.node.node import Node

START_NS = 1_700_000_000 * 10**9
LAG_S = 0.01


class MemoryStore:
    """Objects in memory; raises `failure` while there is one."""

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.failure: Exception | None = None
        self.attempts = 0
        self.capacity = math.inf

    @property
    def size(self) -> int:
        return sum(map(len, list(self.objects.values())))

    def paths(self, kind: str) -> Sequence[str]:
        """The snapshots or logs, in order."""
        names = (Name.parse(path) for path in list(self.objects) if f"-{kind}-" in path)
        return [str(each) for each in sorted(names, key=lambda name: name.order)]

    def damage(self, path: str) -> None:
        """Flip a bit of an object's digest."""
        data = self.objects[path]
        self.objects[path] = data[:-1] + bytes([data[-1] ^ 1])

    def _try(self) -> None:
        self.attempts += 1
        if self.failure:
            raise self.failure

    def list(self, directory: str = "", after: str = "") -> Iterator[tuple[str, int]]:
        self._try()
        for path, data in list(self.objects.items()):
            if not directory or (path.startswith(directory) and path > f"{directory}/{after}"):
                yield path, len(data)

    def read(self, path: str) -> Iterator[bytes]:
        self._try()
        data = self.objects.get(path)
        if data is None:
            raise MissingError(f"{path} is missing")
        yield data

    def write(self, path: str, pieces: Iterable[bytes]) -> int:
        data = b"".join(pieces)
        self._try()
        assert path not in self.objects
        if self.size + len(data) > self.capacity:
            raise FullError("write to memory: no space left")
        self.objects[path] = data
        return len(data)

    def delete(self, paths: Sequence[str]) -> Sequence[str]:
        self._try()
        for path in paths:
            self.objects.pop(path, None)
        return ()


class Member:
    """A member that leads, and its archiver."""

    def __init__(self, directory: Path, store: MemoryStore, **options: object) -> None:
        self.store = store
        self.archive = Archive(store, time_ns=self.time_ns)
        #: How far the time of day is set wrongly.
        self.error_ns = 0
        self._passed_ns = START_NS - time.monotonic_ns()
        self.config = Config(backup_to="memory", **{"backup_lag": LAG_S, **options})
        self._directory = directory

    def elapsed_ns(self) -> int:
        return time.monotonic_ns() + self._passed_ns

    def time_ns(self) -> int:
        return self.elapsed_ns() + self.error_ns

    def skip(self, seconds: float) -> None:
        """Let time pass at once."""
        self._passed_ns += int(seconds * 10**9)

    async def __aenter__(self) -> Self:
        machine = Machine(self.time_ns, self.elapsed_ns)
        self.node: Node
        self.node, _ = await start_node(self._directory, machine=machine)
        self.archiver = Archiver(source_of(self.node), self.config, self.archive)
        self.archiver.start()
        await self.archived()
        return self

    async def __aexit__(self, *_: object) -> None:
        self.archiver.stop()
        self.node.close()

    async def do(self, request: Message) -> int:
        """Have a command applied; returns the revision then."""
        await propose(self.node, request)
        return self.node.store.revision

    async def archived(self) -> None:
        """Wait until everything up to now is archived."""
        state, now = self.archiver.state, self.elapsed_ns() / 10**9
        await eventually(lambda: (state.archived_until or 0) >= now)

    def archive_to(self, store: MemoryStore) -> None:
        """Begin anew with another store."""
        self.store, self.archive = store, Archive(store, time_ns=self.time_ns)
        self.hand_over()

    def hand_over(self) -> None:
        """Have another archiver take the place of this one, as after a restart."""
        self.archiver.stop()
        self.archiver = Archiver(source_of(self.node), self.config, self.archive)
        self.archiver.start()


async def no_majority() -> None:
    """Stands in for a read barrier that times out."""
    raise TimeoutError
