"""Lists, reads, writes and removes the objects of an archive."""

import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple, TypeVar
from urllib.parse import unquote

from pykvd.common.files.directories import path_meant
from pykvd.config.backup import check_place
from pykvd.store.archive import ArchiveError, NewerArchiveError, StoreError, WrongKeyError
from pykvd.store.archive.catalog import Catalog
from pykvd.store.archive.changes import Changes
from pykvd.store.archive.container import check_encrypted, damaged, pack, read_keys, unpack
from pykvd.store.archive.links import Link
from pykvd.store.archive.names import Name, Timeline
from pykvd.store.archive.object_store import ObjectStore
from pykvd.store.archive.stores import ArchiveStorage, Data, DirectoryStore
from pykvd.store.archive.timeline import Archived

T = TypeVar("T")


class BadObjectError(ArchiveError):
    """The object `name` is missing, corrupt, or encrypted with an unknown key."""

    def __init__(self, name: Name, text: str) -> None:
        super().__init__(text)
        self.name = name


class Finding(NamedTuple):
    """The result of reading an object back; `problem` is empty if it has passed."""

    problem: str = ""
    lacks_key: bool = False
    """Whether no key fits the first block, so that the object may well be intact."""


PASSED = Finding()


class Archive:
    """Lists, reads, writes and removes backups in a directory or an object store.

    The first of `keys` encrypts new objects. All calls block.
    """

    def __init__(
        self,
        store: ArchiveStorage,
        keys: Sequence[bytes] = (),
        time_ns: Callable[[], int] | None = None,
    ) -> None:
        self._store = store
        self._keys = keys
        self._time_ns = time_ns or time.time_ns
        #: A counter that rises whenever a listing, a download or an upload makes progress.
        self.progress = 0
        #: The bytes that each unfinished upload has taken so far.
        self._uploading: dict[str, int] = {}

    @classmethod
    def open(cls, location: str | Path, key_file: str | Path = "") -> "Archive":
        """Open a directory or URL; nothing is contacted yet. Raises ArchiveError."""
        store = open_store(os.fspath(location))
        return cls(store, read_keys(Path(path_meant(key_file))) if key_file else ())

    @property
    def has_keys(self) -> bool:
        """Whether the archive was opened with a file of encryption keys."""
        return bool(self._keys)

    @property
    def writing_key(self) -> bytes:
        """The key that encrypts new objects; empty if they are not encrypted."""
        return self._keys[0] if self._keys else b""

    @property
    def is_remote(self) -> bool:
        """Whether the archive is in an object store, where downloads cost money."""
        return isinstance(self._store, ObjectStore)

    @property
    def uploading_bytes(self) -> int:
        """The bytes of unfinished uploads, which may still be on their way."""
        return sum(self._uploading.copy().values())

    def _progressing(
        self, items: Iterable[T], on_item: Callable[[], None] = lambda: None
    ) -> Iterator[T]:
        for item in items:
            on_item()
            self.progress += 1
            yield item
        self.progress += 1

    def catalog(self, since: Name | None = None) -> Catalog:
        """List the archive, or only the timeline of the object `since` from its revision on.

        Raises StoreError.
        """
        return (
            self._list(str(since.timeline), f"{since.last:020d}") if since else self._list("", "")
        )

    def relist(self, catalog: Catalog, timeline: Timeline) -> Catalog:
        """Bring one timeline of a catalog up to date, from its last snapshot. Raises StoreError."""
        old = catalog.timeline(timeline)
        revision = old.snapshots[-1].name.last if old and old.snapshots else 0
        return catalog.with_end(timeline, revision, self._list(str(timeline), f"{revision:020d}"))

    def _list(self, directory: str, after: str) -> Catalog:
        listing = list(self._progressing(self._store.list(directory, after)))
        # Count the parsing as progress too: for a week of object names it takes seconds.
        return Catalog(self._progressing(listing), self._time_ns())

    def check_parent(self) -> None:
        """Raise StoreError if the archive is a directory whose parent does not exist.

        A listing would show such an archive as empty.
        """
        if isinstance(self._store, DirectoryStore):
            self._store.check_parent()

    def check_writable(self) -> None:
        """Raise StoreError if the archive is a directory that this user may not write to."""
        if isinstance(self._store, DirectoryStore):
            self._store.check_writable()

    def read(self, name: Name) -> Iterator[bytes]:
        """Read an object; it is complete only once the iterator ends.

        Raises BadObjectError, StoreError, NewerArchiveError.
        """
        path = str(name)
        try:
            yield from unpack(self._progressing(self._store.read(path)), path, self._keys)
        except (StoreError, NewerArchiveError):
            raise
        except ArchiveError as error:
            raise BadObjectError(name, str(error)) from None

    def check(
        self, name: Name, *, whole: bool = True, on_piece: Callable[[], None] = lambda: None
    ) -> Finding:
        """Read an object back, or only its first block. Raises StoreError, NewerArchiveError.

        `on_piece` is called as the bytes arrive, and may end the read with an exception.
        """
        path = str(name)
        has_begun = False
        try:
            pieces = self._progressing(self._store.read(path), on_piece)
            for _ in unpack(pieces, path, self._keys):
                has_begun = True
                if not whole:
                    break
        except (StoreError, NewerArchiveError):
            raise
        except ArchiveError as error:
            return Finding(str(error), isinstance(error, WrongKeyError) and not has_begun)
        return PASSED

    def check_encrypted(self, name: Name) -> Finding:
        """Check an encrypted object as far as possible without its key. Raises as `check` does."""
        path = str(name)
        try:
            check_encrypted(self._progressing(self._store.read(path)), path)
        except (StoreError, NewerArchiveError):
            raise
        except ArchiveError as error:
            return Finding(str(error))
        return PASSED

    def lacks_key(self, name: Name) -> bool:
        """Return whether no encryption key fits an object's first block. Raises StoreError."""
        try:
            return self.check(name, whole=False).lacks_key
        except NewerArchiveError:
            return False

    def write(self, name: Name, content: Iterable[bytes], *, compress: bool = True) -> int:
        """Write an object; returns its size. Raises StoreError."""
        path = str(name)
        packed = pack(
            content, path, self.writing_key, compress=compress, version=name.timeline.format
        )
        return self._upload(path, packed)

    def _upload(self, path: str, pieces: Iterable[Data]) -> int:
        def counted() -> Iterator[Data]:
            for piece in self._progressing(pieces):
                self._uploading[path] = self._uploading.get(path, 0) + len(piece)
                yield piece

        try:
            return self._store.write(path, counted())
        finally:
            self.progress += 1
            self._uploading.pop(path, None)

    def write_link(self, link: Link, timeline: Timeline) -> None:
        """Write a file that relates two timelines into the directory of one. Raises StoreError."""
        self._upload(link.path_in(timeline), [b"\n"])

    def remove_links(self, links: Sequence[Link], timeline: Timeline) -> list[Link]:
        """Remove files that relate two timelines from one's directory; return the removed links.

        If the first is locked, the others are not tried. Raises StoreError.
        """
        first, *others = (each.path_in(timeline) for each in links)
        locked = self._store.delete([first])
        if locked:
            return []
        if others:
            locked = self._store.delete(others)
        return [each for each in links if each.path_in(timeline) not in locked]

    def remove(self, objects: Sequence[Archived]) -> list[Archived]:
        """Remove objects; returns those that are gone, not locked ones. Raises StoreError."""
        locked = set(self._store.delete([str(each.name) for each in objects]) if objects else ())
        return [each for each in objects if str(each.name) not in locked]

    def remove_link_files(self, paths: Sequence[str]) -> None:
        """Remove files that record relations between timelines, unless they are locked.

        `paths` are some of a catalog's `link_files`. Raises StoreError.
        """
        self._store.delete(paths)


def read_log(archive: Archive, name: Name) -> Changes:
    """Read a log object. Raises BadObjectError, StoreError."""
    return decode_log(name, archive.read(name))


def decode_log(name: Name, content: Iterable[bytes]) -> Changes:
    """Decode a log object from the content that `Archive.read` yields."""
    try:
        return Changes.decode(b"".join(content), name.timeline.format)
    except ValueError:
        raise BadObjectError(name, str(damaged(str(name)))) from None


def open_store(location: str) -> ArchiveStorage:
    """Open the storage at a directory or URL, without contacting it. Raises ArchiveError."""
    try:
        check_place(location)
    except ValueError as error:
        raise ArchiveError(str(error)) from None
    scheme, separator, rest = location.partition("://")
    if not separator:
        return DirectoryStore(Path(path_meant(location)))
    if scheme.lower() == "file":
        if not rest.startswith("/"):
            raise ArchiveError(f"{location}: a file URL has three slashes, as file:///backups")
        return DirectoryStore(Path(unquote(rest)))
    return ObjectStore(location)
