"""A store beside the plain model, both given the same writes."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.unit.store.mvcc.disk import Disk
from tests.unit.store.mvcc.model import Model


class World:
    """A store and the model of it; what a compaction leaves is swept up by one key an event."""

    def __init__(self, disk: Disk) -> None:
        self.disk = disk
        self.store = disk.store
        self.model = Model()
        self.sweeping: Iterator[None] = iter(())

    def write(self, changes: dict[bytes, bytes | None]) -> None:
        """One revision."""
        self.store.begin()
        for key, value in changes.items():
            if value is not None:
                lease = len(value) % 2
                self.store.put(key, value, lease)
                self.model.put(key, value, lease)
            elif key in self.model.live:
                self.store.delete(key)
                self.model.delete(key)
        self.store.end()
        self.model.end()

    def happen(self, event: dict[bytes, bytes | None] | int) -> None:
        """Something that comes between two steps."""
        if not self.store.pinned_before(self.model.compacted):
            next(self.sweeping, None)
        if isinstance(event, dict):
            self.write(event)
            return
        revision = self.model.revision - event
        if revision > max(0, self.model.compacted):
            self.store.compact(revision)
            self.model.compacted = revision
            self.sweeping = self.store.sweep(1)
            self.disk.commit()


@contextmanager
def world() -> Iterator[World]:
    disk = Disk(recent_bytes=0)
    try:
        yield World(disk)
        assert not disk.failures
    finally:
        disk.remove()
