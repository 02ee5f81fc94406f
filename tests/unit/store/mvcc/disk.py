"""A real backend on a temporary directory, and the loop that its completions run on."""

import asyncio
import shutil
import tempfile
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import TypeVar

from pykvd.store.mvcc.backend.backend import RECENT_BYTES, Backend
from pykvd.store.mvcc.backend.environment import Environment, data_file
from pykvd.store.mvcc.hash import hash_loaded
from pykvd.store.mvcc.loading import Loaded
from pykvd.store.mvcc.store import KeyEvent, Store

T = TypeVar("T")
SHARED_MEMORY = Path("/dev/shm")
DEADLINE_S = 60.0


class Disk:
    """One store's directory, opened, closed and opened again.

    Completions of the writer thread run only inside `run` and `settle`, so a test decides how long
    a commit stays under way.
    """

    def __init__(self, recent_bytes: int = RECENT_BYTES) -> None:
        parent = SHARED_MEMORY if SHARED_MEMORY.is_dir() else None
        self.directory = Path(tempfile.mkdtemp(prefix="pykvd-test-", dir=parent))
        self.loop = asyncio.new_event_loop()
        self.failures: list[BaseException] = []
        self._recent_bytes = recent_bytes
        self.backend: Backend
        self.store: Store
        self.open()

    def open(self) -> None:
        """Open what the directory holds."""
        environment = Environment.open_latest(self.directory, sync=False)
        self.backend = Backend(
            environment,
            post=self.loop.call_soon_threadsafe,
            on_failure=self.failures.append,
            recent_bytes=self._recent_bytes,
        )
        self.store = Store(self.backend)
        self.store.load()

    def run(self, work: Coroutine[object, object, T]) -> T:
        """Run a coroutine on the loop, and what completes meanwhile."""
        return self.loop.run_until_complete(asyncio.wait_for(work, DEADLINE_S))

    def settle(self) -> None:
        """Let the commit under way, and every job before it, complete."""
        self.run(self._idle())

    async def _idle(self) -> None:
        while not self.backend.idle:
            await self.backend.read(lambda _: None)

    def commit(self, done: Callable[[], None] | None = None) -> None:
        """Commit what is pending and wait for it."""
        self.settle()
        self.backend.commit(done)
        self.settle()

    def close(self) -> None:
        """Close the store; what is not committed is lost, as it is in a crash."""
        self.backend.close()

    def remove(self) -> None:
        """Close everything and delete the directory."""
        self.close()
        self.loop.run_until_complete(self.loop.shutdown_default_executor())
        self.loop.close()
        shutil.rmtree(self.directory)


def since(backend: Backend, first: int, limit: int) -> list[tuple[int, bytes]]:
    """Up to `limit` records from an id on, with their ids."""
    found: list[tuple[int, bytes]] = []
    while len(found) < limit:
        ids, records = backend.slice_since(first, limit - len(found), 100)
        if not ids:
            break
        found += zip(ids, records, strict=True)
        first = ids[-1] + 1
    return found


def put_alone(store: Store, key: bytes, value: bytes) -> KeyEvent:
    """Put a key in a revision of its own."""
    store.begin()
    store.put(key, value, 0)
    (event,) = store.end()
    return event


def raise_format(store: Environment) -> None:
    store.write([], [], {("meta", b"format"): b"3"})


def hash_after_loading(disk: Disk, revision: int, compacted: int) -> int:
    """HashKV of the committed file, by an index that is built from it as at a start."""
    environment = disk.backend.environment
    loaded = Loaded()
    loaded.read(data_file(environment.path))
    return hash_loaded(environment, loaded.index, revision, compacted)
