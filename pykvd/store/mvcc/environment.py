"""The LMDB environment on disk: `<directory>/<sequence>/data.mdb`.

The highest complete sequence number is the store. A defragmented copy or a received snapshot is
written to `<sequence>.tmp`, synced, and renamed into place: the rename is the whole switch, and
other directories found at the start are leftovers.
"""

import errno
import os
import resource
import shutil
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import nullcontext, suppress
from itertools import islice, repeat
from mmap import MAP_PRIVATE, PROT_READ, mmap
from pathlib import Path
from threading import Lock, Thread
from typing import Any, BinaryIO, NamedTuple

import lmdb

from pykvd.common import formats
from pykvd.common.formats import NewerFormatError
from pykvd.common.system import check_machine, sync_file
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.export import Export, copy_file, measure
from pykvd.store.mvcc.pages import read_records
from pykvd.store.mvcc.read_ahead import ReadAhead
from pykvd.store.mvcc.record import ID_BYTES
from pykvd.store.mvcc.table_seal import write_entries
from pykvd.store.mvcc.tables import (
    ALARM_TABLE,
    AUTH_TABLE,
    FORMAT_KEY,
    LEASE_TABLE,
    MEMBER_TABLE,
    META_TABLE,
    REMOVED_TABLE,
    ROLE_TABLE,
    TIME_TABLE,
    USER_TABLE,
)

TABLES = (
    "kv",
    META_TABLE,
    LEASE_TABLE,
    ALARM_TABLE,
    MEMBER_TABLE,
    REMOVED_TABLE,
    TIME_TABLE,
    AUTH_TABLE,
    USER_TABLE,
    ROLE_TABLE,
)
#: py-lmdb 3 can write two formats; older versions read only the first.
_ENGINE: dict[str, Any] = {"lib_version": 0} if hasattr(lmdb.Environment, "lib_version") else {}
#: putmulti keeps the interpreter lock, about a quarter of a millisecond per slice.
PUT_SLICE = 200
#: Address space for a file, not memory; doubled when the file needs more. This is twice the default
#: quota, because growing ends running exports.
MAP_BYTES = 1 << 32
#: The least useful address space; where the process has a limit, a file begins with this.
MAP_BYTES_MIN = 16 << 20
#: Address space that growing leaves for the rest of the process, if that has a limit.
RESERVED_BYTES = 128 << 20
#: The name of a directory's first environment.
FIRST = "1"
#: An old file is truncated by this many bytes at a time, with a pause in between.
SHRINK_BYTES = 8 << 20
SHRINK_PAUSE_S = 0.002


def fsync_directory(path: Path) -> None:
    """Make renames and new files of a directory durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def latest(directory: Path) -> Path | None:
    """The newest complete environment under `directory`."""
    complete = [path for path in directory.iterdir() if path.name.isdecimal()]
    return max(complete, key=lambda path: int(path.name), default=None)


def data_file(path: Path) -> Path:
    """The data file of an environment, which is given by its directory or by that file."""
    return path / "data.mdb" if path.is_dir() else path


def _open(path: Path, **options: Any) -> lmdb.Environment:
    """Open a file with address space to grow, or with little if that is limited."""
    check_machine()
    file = data_file(path)
    size = file.stat().st_size if file.exists() else 0
    wanted = MAP_BYTES_MIN if _limited() else MAP_BYTES
    while wanted < 2 * size:
        wanted *= 2
    while True:
        try:
            return lmdb.open(str(path), map_size=wanted, subdir=path.is_dir(), **options)
        except (MemoryError, lmdb.MemoryError):
            if wanted // 2 < max(size, MAP_BYTES_MIN):
                text = "not enough address space for the store: raise `ulimit -v`"
                raise OSError(errno.ENOMEM, text, str(file)) from None
            wanted //= 2


def _limited() -> bool:
    """Whether the process has a limit on its address space (`ulimit -v`)."""
    return resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY


def _shrink(file: BinaryIO, size: int) -> None:
    """Release the space of an unlinked file a piece at a time, and close it.

    Deleting a gigabyte at once blocks the file system, so that reads may take 0.1 s.
    """
    with file, suppress(OSError):  # closing it releases the rest
        for left in range(size - SHRINK_BYTES, 0, -SHRINK_BYTES):
            os.truncate(file.fileno(), left)
            time.sleep(SHRINK_PAUSE_S)


class Records(NamedTuple):
    """Ids and values in two lists: a pair for each would be work for the garbage collector."""

    ids: list[int]
    values: list[bytes]


class Environment:
    """One open LMDB environment. Reads may run on any thread, writes on one."""

    def __init__(self, path: Path, *, sync: bool = True, readonly: bool = False) -> None:
        """Open the directory `path`; for reading only, it may also be a data file.

        Raises `lmdb.Error` if it is not an environment, StoreDamagedError, NewerFormatError.
        """
        self.path = path
        #: Runs work while nothing reads the file; growing the map needs that.
        self.exclusively: Callable[[Callable[[], None]], None] = lambda work: work()
        self._env = _open(
            path,
            readonly=readonly,
            lock=not readonly,
            max_dbs=len(TABLES),
            metasync=sync,
            sync=sync,
            readahead=readonly,  # such a file is opened to read all of it
            max_spare_txns=4,
            **_ENGINE,
        )
        try:
            self._check_format()
        except BaseException:
            self._env.close()
            raise
        self._tables = {}
        for name in TABLES:
            # An older file has fewer of them.
            with suppress(lmdb.NotFoundError) if readonly else nullcontext():
                self._tables[name] = self._env.open_db(name.encode(), create=not readonly)
        if "kv" not in self._tables:
            raise lmdb.NotFoundError("no records")
        self._kv = self._tables["kv"]
        #: The context for reading the whole file.
        self.scanning = ReadAhead(data_file(path))
        self._exports = 0
        self._removed = False
        self._lock = Lock()  # guards `_exports` and `_removed`

    def _check_format(self) -> None:
        """Refuse a file from a newer version, before anything is written."""
        with self._env.begin() as txn:
            names = [key.decode(errors="replace") for key, _ in txn.cursor()]
        if META_TABLE in names:
            meta = self._env.open_db(b"meta", create=False)
            with self._env.begin(meta) as txn:
                number = txn.get(FORMAT_KEY) or b"1"
            if not number.isdigit():
                raise StoreDamagedError(self.path, -1, f"its format number is {number!r}")
            if int(number) > formats.STORE:
                raise NewerFormatError(self.path, int(number), formats.STORE)
        unknown = [name for name in names if name not in TABLES]
        if unknown and not set(TABLES).issubset(names):
            # A newer version would keep the old tables, so the name of one is corrupt.
            raise StoreDamagedError(self.path, -1, f"its tables are called {', '.join(names)}")
        if unknown:
            what = f"table {unknown[0]}"
            raise NewerFormatError(self.path, formats.STORE + 1, formats.STORE, what)

    @classmethod
    def open_latest(cls, directory: Path, *, sync: bool = True) -> "Environment":
        """Open the newest complete environment under `directory`, or create the first one."""
        directory.mkdir(parents=True, exist_ok=True)
        newest = latest(directory) or directory / FIRST
        newest.mkdir(exist_ok=True)
        for path in directory.iterdir():
            if path != newest:
                shutil.rmtree(path)
        environment = cls(newest, sync=sync)
        if sync:
            fsync_directory(directory)
        return environment

    def write(
        self,
        records: Records | Sequence[tuple[int, bytes]],
        deleted: Iterable[int],
        meta: Mapping[tuple[str, bytes], bytes | None],
    ) -> None:
        """Commit records (ascending ids beyond all stored ones), removals and table entries."""
        deleted = list(deleted)
        if not isinstance(records, Records):
            records = Records([each[0] for each in records], [each[1] for each in records])
        while True:
            try:
                self._write(records, deleted, meta)
                return
            except lmdb.MapFullError:
                self.exclusively(self._grow)

    def _grow(self) -> None:
        """Double the address space. Raises lmdb.MapFullError if the system has no more."""
        present = self._env.info()["map_size"]
        needed = present + RESERVED_BYTES if _limited() else present
        try:
            # LMDB releases the old map before it requests the new one, and cannot return to it.
            mmap(-1, needed, flags=MAP_PRIVATE, prot=PROT_READ).close()
        except OSError:
            raise lmdb.MapFullError(
                f"the store needs more than {present} bytes of address space: raise `ulimit -v`"
            ) from None
        self._env.set_mapsize(2 * present)
        self.scanning.count(0)

    def _write(
        self,
        records: Records,
        deleted: Iterable[int],
        meta: Mapping[tuple[str, bytes], bytes | None],
    ) -> None:
        with self._env.begin(write=True) as txn:
            cursor = txn.cursor(self._kv)
            keys = map(int.to_bytes, records.ids, repeat(ID_BYTES))
            items = zip(keys, records.values, strict=True)
            for _ in range(0, len(records.ids), PUT_SLICE):
                cursor.putmulti(list(islice(items, PUT_SLICE)), append=True)
            for record_id in deleted:
                txn.delete(record_id.to_bytes(ID_BYTES, "big"), db=self._kv)
            if meta:
                write_entries(txn, self._tables, meta)

    def get(self, record_id: int) -> bytes | None:
        """The value of one record."""
        with self._env.begin(self._kv) as txn:
            return txn.get(record_id.to_bytes(ID_BYTES, "big"))

    def head(self, record_id: int, size: int) -> bytes:
        """The first bytes of a record, without copying the rest; empty if it is missing."""
        with self._env.begin(self._kv, buffers=True) as txn:
            return bytes((txn.get(record_id.to_bytes(ID_BYTES, "big")) or b"")[:size])

    def get_some(self, record_ids: Iterable[int], size: int) -> list[bytes | None]:
        """The values of records, in the order asked for, until `size` bytes are exceeded."""
        found: list[bytes | None] = []
        with self._env.begin(self._kv) as txn, txn.cursor() as cursor:
            for value in map(cursor.get, map(int.to_bytes, record_ids, repeat(ID_BYTES))):
                found.append(value)
                if value is None or (size := size - len(value)) < 0:
                    break
        return found

    def existing(self, record_ids: Iterable[int]) -> Iterator[tuple[int, bytes]]:
        """Yield the id and value of each of these records that is in the file."""
        with self._env.begin(self._kv) as txn, txn.cursor() as cursor:
            for record_id in record_ids:
                if value := cursor.get(record_id.to_bytes(ID_BYTES, "big")):
                    yield record_id, value

    def scan(self, first: int, last: int) -> Iterator[tuple[int, bytes]]:
        """Records with `first <= id <= last`, ascending, from one read transaction."""
        bound = last.to_bytes(ID_BYTES, "big")
        with self._env.begin(self._kv) as txn, txn.cursor() as cursor:
            if not cursor.set_range(first.to_bytes(ID_BYTES, "big")):
                return
            for key, value in cursor:
                if key > bound:
                    return
                yield int.from_bytes(key, "big"), value

    def slices(self, together: int) -> Iterator[tuple[list[int], list[bytes]]]:
        """As `pages.read_records`; nothing may be written meanwhile."""
        return read_records(data_file(self.path), together)

    def newest(self) -> int:
        """The highest record id; 0 if there is no record."""
        with self._env.begin(self._kv) as txn, txn.cursor() as cursor:
            return int.from_bytes(cursor.key(), "big") if cursor.last() else 0

    def count(self) -> int:
        """The number of records."""
        with self._env.begin() as txn:
            return txn.stat(self._kv)["entries"]

    def table(self, name: str) -> list[tuple[bytes, bytes]]:
        """All entries of one of the small tables, in key order."""
        if name not in self._tables:
            return []
        with self._env.begin(self._tables[name]) as txn, txn.cursor() as cursor:
            return list(cursor)

    def everything(self) -> Iterator[tuple[str, bytes, bytes]]:
        """Every `(table, key, value)`, tables in name order, from one read transaction."""
        with self._env.begin() as txn:
            for name in sorted(self._tables):
                for key, value in txn.cursor(self._tables[name]):
                    yield name, key, value

    def sizes(self) -> tuple[int, int]:
        """`(bytes of the file, bytes of it in use)`."""
        with self._env.begin() as txn:
            return measure(self._env, self._tables.values(), txn)

    def export(self) -> Export:
        """The state of the last commit, to be read as a compacted data file, and then closed."""
        export = Export(self.path, self._env, self._tables, self._release)
        with self._lock:
            self._exports += 1
        self.scanning.count(1)
        return export

    def _release(self) -> None:
        self.scanning.count(-1)
        with self._lock:
            self._exports -= 1
            last = self._removed and not self._exports
        if last:
            Thread(target=self._remove, name="pykvd-remove", daemon=True).start()

    def copy_to(self, path: Path) -> None:
        """Write a compacted copy of the data file to the directory `path`, synced."""
        path.mkdir()
        with self.scanning:
            copy_file(self._env, path / "data.mdb")
            fsync_directory(path)

    def adopt(self, file: Path, path: Path) -> None:
        """Move a data file on the same disk into the new directory `path`, synced."""
        path.mkdir()
        file.rename(path / "data.mdb")
        with (path / "data.mdb").open("rb") as moved:
            sync_file(moved.fileno())
        fsync_directory(path)

    def successor(
        self,
        fill: Callable[[Path], None],
        meta: Mapping[tuple[str, bytes], bytes | None] | None = None,
    ) -> "Environment":
        """Create the environment with the next sequence number, switch to it on disk and open it.

        `meta` has table entries that are written to the new file before the switch.
        """
        parent = self.path.parent
        target = parent / str(int(self.path.name) + 1)
        temporary = parent / f"{target.name}.tmp"
        shutil.rmtree(temporary, ignore_errors=True)
        try:
            fill(temporary)
            successor = Environment(temporary, sync=self._env.flags()["sync"])
            if meta:
                successor.write([], [], meta)
        except BaseException:
            # On a full disk the leftover would take the space that the next commit needs.
            shutil.rmtree(temporary, ignore_errors=True)
            raise
        try:
            temporary.rename(target)
            fsync_directory(parent)
        except OSError:
            # The next start would use it as the newest one, without later changes.
            successor.close()
            if target.exists():
                target.rename(temporary)
            raise
        successor.path, successor.scanning.file = target, data_file(target)
        return successor

    def close(self) -> None:
        """Close the environment; nothing may use it afterwards."""
        self._env.close()

    def remove(self) -> None:
        """Close the environment and delete its files, after the last export of it."""
        with self._lock:
            self._removed = True
            if self._exports:
                return
        self._remove()

    def _remove(self) -> None:
        """Delete the files; a thread releases the space of a large one, which may take minutes."""
        self.close()
        # Renamed first: an unused successor is the newest, and a start must not find a part of it.
        leftover = self.path.rename(self.path.with_suffix(".tmp"))
        fsync_directory(leftover.parent)
        file = data_file(leftover).open("r+b")
        size = os.fstat(file.fileno()).st_size
        shutil.rmtree(leftover, ignore_errors=True)  # NFS keeps a name for an open file
        if size > SHRINK_BYTES:
            Thread(target=_shrink, args=(file, size), name="pykvd-shrink", daemon=True).start()
        else:
            file.close()
