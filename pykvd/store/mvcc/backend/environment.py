"""The LMDB environment on disk: `<directory>/<sequence>/data.mdb`.

The highest complete sequence number is the store. A defragmented copy or a received snapshot is
written to `<sequence>.tmp`, synced, and renamed into place: the rename is the whole switch, and
other directories found at the start are leftovers. But an operator's copy may have a higher number,
so complete ones are removed only once the newest has proved to be the store.
"""

import errno
import os
import resource
import shutil
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, nullcontext, suppress
from mmap import MAP_PRIVATE, PROT_READ, mmap
from pathlib import Path
from threading import Lock, Thread
from typing import Any, BinaryIO

import lmdb

from pykvd.common.files import durable, pinned_paths
from pykvd.common.system import check_machine
from pykvd.store.mvcc.backend.contents import BAD_PAGES, Contents, Records, Size
from pykvd.store.mvcc.backend.export import PIPE_BYTES, Export, corrupt, measure
from pykvd.store.mvcc.backend.read_ahead import ReadAhead
from pykvd.store.mvcc.backend.reader_table import READERS, readers_in_memory
from pykvd.store.mvcc.backend.spool import make_room
from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.page_format import EMPTY_TREE, first_pages
from pykvd.store.mvcc.integrity.scrub import Scrub
from pykvd.store.mvcc.integrity.verify import (
    CHECKED_TOGETHER,
    NEVER,
    check_file,
    check_format,
    read_records,
)
from pykvd.store.mvcc.record import ID_BYTES
from pykvd.store.mvcc.record_run import RecordRun, run_of
from pykvd.store.mvcc.tables import FORMAT_KEY, META_TABLE, RECORD_TABLE, SMALL_TABLES, TABLES

#: py-lmdb 3 can write two file formats. Choose the first, because older py-lmdb versions read only
#: that format.
_ENGINE: dict[str, Any] = {"lib_version": 0} if hasattr(lmdb.Environment, "lib_version") else {}
#: The address space, not memory, that is reserved for a store's file; it doubles when the file
#: needs more. It starts at twice the default quota, because growing it ends running exports.
MAP_BYTES = 1 << 32
#: The smallest address space for a store's file. A file starts with this size if the process has an
#: address space limit.
MAP_BYTES_MIN = 16 << 20
#: If the process has an address space limit, growing the store's map must leave this many bytes for
#: the rest of the process.
RESERVED_BYTES = 128 << 20
#: The page size of a new store. Checks and copies cost less with fewer pages than of LMDB's usual
#: 4 kB (docs/adr/0003-store-layout.md).
PAGE_BYTES = 16 << 10
#: The name of the first numbered subdirectory that holds a store's LMDB environment.
FIRST = "1"
#: A replaced data file is freed by truncating it this many bytes at a time, with a pause in
#: between.
SHRINK_BYTES = 8 << 20
SHRINK_PAUSE_S = 0.002


def latest(directory: Path) -> Path | None:
    """Return the store's newest complete LMDB directory under `directory`, or None."""
    complete = [path for path in directory.iterdir() if path.name.isdecimal()]
    return max(complete, key=lambda path: int(path.name), default=None)


def leftovers(newest: Path) -> list[Path]:
    """Return the older and unfinished store directories beside the newest; ignore other files."""
    ours = (each for each in newest.parent.iterdir() if each.name.removesuffix(".tmp").isdecimal())
    return sorted(each for each in ours if each != newest and each.is_dir())


def data_file(path: Path) -> Path:
    """The data file of an environment, which is given by its directory or by that file."""
    return path / "data.mdb" if path.is_dir() else path


def check_lmdb() -> None:
    """Raise OSError, with the remedy, for a build of lmdb with which a member would fail.

    Before version 2 it is not safe to close a file on one thread while another frees a transaction.
    Only builds with py-lmdb's patches to LMDB are tested.
    """
    if int(lmdb.__version__.partition(".")[0]) < 2:
        fault = f"lmdb {lmdb.__version__} is too old"
    elif not lmdb.version(subpatch=True)[-1]:
        fault = "this lmdb was built without py-lmdb's patches"
    else:
        return
    raise OSError(
        f"{fault}: install the one from PyPI, in a virtual environment and without LMDB_PURE or "
        "LMDB_FORCE_SYSTEM: pip install --force-reinstall --no-cache-dir 'lmdb>=2'"
    )


def _create(file: Path, page_size: int) -> None:
    """Write an empty data file unless there is one.

    LMDB has no option for the page size, but keeps that of a file which exists.
    """
    with suppress(FileExistsError), file.open("xb") as new:
        new.write(first_pages(page_size, {RECORD_TABLE: EMPTY_TREE}))


def _open(path: Path, **options: Any) -> lmdb.Environment:
    """Open an LMDB file with a large memory map, or a small one under `ulimit -v`."""
    check_machine()
    file = data_file(path)
    size = file.stat().st_size if file.exists() else 0
    wanted = MAP_BYTES_MIN if _limited() else MAP_BYTES
    while wanted < 2 * size:
        wanted *= 2
    while True:
        try:
            with readers_in_memory(path) if options["lock"] else nullcontext(path) as name:
                return lmdb.open(
                    os.fsencode(name), map_size=wanted, subdir=path.is_dir(), **options
                )
        except (MemoryError, lmdb.MemoryError):
            if wanted // 2 < max(size, MAP_BYTES_MIN):
                text = "not enough address space for the store: raise `ulimit -v`"
                raise OSError(errno.ENOMEM, text, str(file)) from None
            wanted //= 2
        except lmdb.Error as error:
            error.args = (str(error).replace(os.fspath(name), str(path)),)
            raise


def _limited() -> bool:
    """Whether the process has a limit on its address space (`ulimit -v`)."""
    return resource.getrlimit(resource.RLIMIT_AS)[0] != resource.RLIM_INFINITY


def _shrink(file: BinaryIO, size: int) -> None:
    """Release the space of an unlinked file a piece at a time, and close it.

    Deleting a gigabyte at once blocks the file system, so that reads may take 0.1 s.
    """
    # Ignore errors while truncating: closing the file releases the rest of its space anyway.
    with file, suppress(OSError):
        for left in range(size - SHRINK_BYTES, 0, -SHRINK_BYTES):
            os.truncate(file.fileno(), left)
            time.sleep(SHRINK_PAUSE_S)


class Environment:
    """One open LMDB file of the store. Any thread may read, but only one thread may write.

    Both raise CorruptStoreError for what has changed since the file was checked (`verify.py`).
    """

    def __init__(
        self, path: Path, *, sync: bool = True, readonly: bool = False, page_size: int = PAGE_BYTES
    ) -> None:
        """Open the directory `path`; for reading only, it may also be a data file.

        An empty directory gets a new file with pages of `page_size` bytes.

        Raises `lmdb.Error` if it is not an environment, StoreDamagedError, NewerFormatError.
        """
        self.path = path
        if not readonly:
            _create(data_file(path), page_size)
        self._env = _open(
            path,
            readonly=readonly,
            lock=not readonly,
            max_dbs=len(TABLES),
            metasync=sync,
            sync=sync,
            # A read-only file is opened to read all of it, so read-ahead pays off.
            readahead=readonly,
            max_readers=READERS,
            max_spare_txns=4,
            **_ENGINE,
        )
        try:
            self._check_format()
            self._tables = self._open_tables(readonly=readonly)
            with self._env.begin() as txn:
                self.contents = Contents(data_file(path), self._tables, txn)
        except BaseException:
            self._env.close()
            raise
        self.page_size: int = self._env.stat()["psize"]
        self._scrub: Scrub | None = None
        #: A context manager to enter while reading the whole file; it turns the kernel's read-ahead
        #: on.
        self.scanning = ReadAhead(data_file(path))
        #: The number of bytes that `copy_to` has copied so far.
        self.copied_bytes = 0
        self._exports = 0
        self._removed = False
        # This lock guards `_exports` and `_removed`.
        self._lock = Lock()

    def _check_format(self) -> None:
        """Refuse a file from a newer version, before anything is written."""
        with self._env.begin() as txn:
            names = [key.decode(errors="replace") for key, _ in txn.cursor()]
        number = None
        if META_TABLE in names:
            meta = self._env.open_db(b"meta", create=False)
            with self._env.begin(meta) as txn:
                number = txn.get(FORMAT_KEY)
        check_format(self.path, names, number)

    def _open_tables(self, *, readonly: bool) -> dict[str, lmdb._Database]:
        tables = {}
        for name in TABLES:
            # A file of an older release lacks some tables, and they cannot be created when it is
            # opened read-only.
            with suppress(lmdb.NotFoundError) if readonly else nullcontext():
                tables[name] = self._env.open_db(name.encode(), create=not readonly)
        if RECORD_TABLE not in tables:
            raise lmdb.NotFoundError("no records")
        return tables

    @classmethod
    def open_latest(cls, directory: Path, *, sync: bool = True) -> "Environment":
        """Open the newest complete environment under `directory`, or create the first one.

        Removes unfinished ones, whose space a full disk may need for the start.
        """
        directory.mkdir(parents=True, exist_ok=True)
        newest = latest(directory) or directory / FIRST
        newest.mkdir(exist_ok=True)
        for path in leftovers(newest):
            if not path.name.isdecimal():
                shutil.rmtree(path)
        environment = cls(newest, sync=sync)
        pinned_paths.pin(newest, data_file(newest))
        if sync:
            durable.sync(directory)
        return environment

    def write(
        self,
        records: Records | Sequence[tuple[int, bytes]],
        deleted: Iterable[int],
        meta: Mapping[tuple[str, bytes], bytes | None],
        exclusively: Callable[[Callable[[], None]], None] = lambda work: work(),
    ) -> None:
        """Commit records (ascending ids beyond all stored ones), removals and table entries.

        `exclusively` runs work while nothing reads the file; growing the map needs that.
        """
        deleted = list(deleted)
        if not isinstance(records, Records):
            records = Records([each[0] for each in records], [each[1] for each in records])
        while True:
            try:
                self._write(records, deleted, meta)
                return
            except lmdb.MapFullError:
                exclusively(self._grow)

    def _grow(self) -> None:
        """Double the address space. Raises lmdb.MapFullError if the system has no more."""
        present = self._env.info()["map_size"]
        needed = present + RESERVED_BYTES if _limited() else present
        try:
            # Test that the address space is available first: LMDB releases the old map before it
            # requests the new one, and cannot return to the old map.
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
        checked_from = self.contents.checked_from
        try:
            with self._env.begin(write=True) as txn:
                removed = self.contents.write(txn, records, deleted, meta)
        except lmdb.Error as error:
            self.contents.checked_from = checked_from
            if isinstance(error, BAD_PAGES):
                raise self.contents.damaged(error) from None
            raise
        if self._scrub:
            self._scrub.removed(*removed)

    def get(self, record_id: int) -> bytes:
        """Return the record with this id; its absence counts as damage."""
        with self._env.begin() as txn:
            return self.contents.get(txn, record_id)

    def get_some(self, record_ids: list[int], size: int) -> list[bytes]:
        """Read the first few of the given records: at least one, and more up to `size` bytes."""
        with self._env.begin() as txn:
            return self.contents.get_some(txn, record_ids, size)

    def size_of(self, record_ids: list[int]) -> Size:
        """Return the size of the given records, without copying or checking them."""
        with self._env.begin(buffers=True) as txn:
            return self.contents.size_of(txn, record_ids)

    def scan(self, first: int, last: int) -> Iterator[tuple[int, bytes]]:
        """Records with `first <= id <= last`, ascending, from one read transaction."""
        with self._env.begin() as txn:
            yield from self.contents.scan(txn, first, last)

    def runs(self, first: int, last: int, limit: int, size: int) -> Iterator[RecordRun]:
        """Yield the records from `first` to `last` in batches, from one read transaction."""
        with self._env.begin() as txn:
            yield from self.contents.runs(txn, first, last, limit, size)

    def run(self, first: int, last: int, limit: int, size: int) -> RecordRun:
        """Read one batch of up to `limit` records from id `first` on; empty if there are none."""
        with self._env.begin() as txn:
            return next(self.contents.runs(txn, first, last, limit, size), None) or run_of([])

    def slices(self, together: int) -> Iterator[tuple[list[int], list[bytes]]]:
        """Yield all records in checked batches, read without LMDB; nothing may write meanwhile."""
        return read_records(data_file(self.path), together)

    def newest(self) -> int:
        """The highest record id; 0 if there is no record."""
        with self._env.begin() as txn:
            return self.contents.newest(txn)

    def table(self, name: str) -> list[tuple[bytes, bytes]]:
        """All entries of one of the small tables, in key order."""
        with self._env.begin() as txn:
            return self.contents.table(txn, name)

    def everything(self) -> Iterator[tuple[str, bytes, bytes]]:
        """Every `(table, key, value)`, tables in name order, from one read transaction."""
        with self._env.begin() as txn:
            for name in sorted(self._tables):
                if name == RECORD_TABLE:
                    for record_id, record in self.contents.scan(txn, 0, NEVER):
                        yield name, record_id.to_bytes(ID_BYTES), record
                else:
                    for key, value in self.contents.table(txn, name):
                        yield name, key, value

    def scrub(self) -> tuple[int, bool]:
        """Check the next part of the file, on the thread that commits.

        Returns how many slices that was worth, and whether a pass has ended with it.
        """
        with self._env.begin() as txn:
            scrub = self._scrub or Scrub(self.contents, txn)
            slices = 1 if self._scrub else 1 + scrub.table_slices
            self._scrub = None if scrub.step(txn) else scrub
        return slices, self._scrub is None

    def sizes(self) -> tuple[int, int]:
        """Return the file's size in bytes, and how many of those bytes are in use."""
        with self._env.begin() as txn:
            return measure(self._env, self._tables.values(), txn)

    def export(self) -> Export:
        """The state of the last commit, to be read as a compacted data file, and then closed."""
        export = Export(self._env, self.contents, self._release)
        with self._lock:
            self._exports += 1
        return export

    def _release(self) -> None:
        with self._lock:
            self._exports -= 1
            last = self._removed and not self._exports
        if last:
            Thread(target=self._remove_late, name="pykvd-remove", daemon=True).start()

    def _remove_late(self) -> None:
        # A failure to remove the old files is harmless, because the next start removes leftovers.
        with suppress(pinned_paths.LostError, FileNotFoundError):
            self._remove()

    def copy_to(self, path: Path) -> None:
        """Write a copy with full pages to the new directory `path`, synced and checked.

        Nothing may be written meanwhile. Raises OSError, lmdb.Error.
        """
        path.mkdir()
        with self._env.begin() as txn:
            lacks_checksums = self.contents.lacks_checksums(txn)
        try:
            if lacks_checksums:
                self._rewrite(path)
            else:
                with closing(self.export()) as export:
                    export.save(path / "data.mdb", self._before_copying)
            check_file(path / "data.mdb")
        except StoreDamagedError as error:
            self.contents.damaged(error.reason)
            raise corrupt(self.path, error.reason) from None

    def _before_copying(self, size: int) -> None:
        make_room(self.path, size)
        self.copied_bytes += size

    def _rewrite(self, path: Path) -> None:
        """Copy record by record, so that those of older formats get their checksums."""
        sync = self._env.flags()["sync"]
        with closing(Environment(path, sync=sync, page_size=self.page_size)) as copy:
            tables = {
                (name, key): value for name in SMALL_TABLES for key, value in self.table(name)
            }
            copy.write([], [], tables)
            waiting = Records([], [])
            size = 0
            for ids, records in self.slices(CHECKED_TOGETHER):
                waiting.ids.extend(ids)
                waiting.values.extend(records)
                if (size := size + sum(map(len, records))) >= PIPE_BYTES:
                    self._before_copying(size)
                    copy.write(waiting, [], {})
                    waiting = Records([], [])
                    size = 0
            copy.write(waiting, [], {})

    def adopt(self, file: Path, path: Path) -> None:
        """Move a data file on the same disk into the new directory `path`, synced."""
        path.mkdir()
        durable.publish(file, path / "data.mdb")

    def successor(
        self,
        fill: Callable[[Path], None],
        meta: Mapping[tuple[str, bytes], bytes | None] | None = None,
        finish: Callable[[Path], object] = lambda _: None,
    ) -> "Environment":
        """Create and open the store's next numbered LMDB directory, which supersedes this one.

        `meta` has table entries that are written to the new file before the switch, and `finish`
        gets its directory after that.
        """
        parent = self.path.parent
        target = parent / str(int(self.path.name) + 1)
        temporary = parent / f"{target.name}.tmp"
        pinned_paths.verify(parent)
        shutil.rmtree(temporary, ignore_errors=True)
        try:
            fill(temporary)
            successor = Environment(temporary, sync=self._env.flags()["sync"])
            if meta:
                successor.write([], [], meta)
        except BaseException:
            # Remove the unfinished file: on a full disk it would take the space that the next
            # commit needs.
            shutil.rmtree(temporary, ignore_errors=True)
            raise
        try:
            finish(temporary)
            # Check that the directory is still the same: the rename must not supersede a store that
            # was put there meanwhile.
            pinned_paths.verify(parent)
            durable.publish(temporary, target)
        except OSError as error:
            # Remove the new file, or the next start would use it as the newest store and lose the
            # later changes.
            successor.close()
            if not isinstance(error, pinned_paths.LostError) and target.exists():
                durable.rename(target, temporary)
            shutil.rmtree(temporary, ignore_errors=True)
            raise
        pinned_paths.pin(target, data_file(target))
        successor.path = target
        successor.scanning.file = successor.contents.file = data_file(target)
        return successor

    def close(self) -> None:
        """Close the environment; nothing may use it afterwards."""
        self._env.close()
        # Drop the backend's callback, which refers back to this environment and would form a
        # reference cycle.
        self.contents.on_damage = lambda _: None

    def remove(self) -> None:
        """Close the LMDB file and delete it, as soon as no export is reading it."""
        with self._lock:
            self._removed = True
            if self._exports:
                return
        self._remove()

    def _remove(self) -> None:
        """Delete the files; a thread releases the space of a large one, which may take minutes."""
        self.close()
        # Rename the directory before deleting it. A start opens the directory with the highest
        # number, which may be this one, and must not find it half deleted.
        leftover = self.path.with_suffix(".tmp")
        pinned_paths.release(self.path)
        durable.rename(self.path, leftover)
        file = data_file(leftover).open("r+b")
        size = os.fstat(file.fileno()).st_size
        # Ignore errors, because NFS keeps a hidden name for an open file, so the directory may not
        # be removable.
        shutil.rmtree(leftover, ignore_errors=True)
        # A file that still has a name, such as a hard link in a backup, must keep its content.
        if size > SHRINK_BYTES and not os.fstat(file.fileno()).st_nlink:
            Thread(target=_shrink, args=(file, size), name="pykvd-shrink", daemon=True).start()
        else:
            file.close()
