"""Reads the intact parts of a corrupt data file, and notes which records may be missing."""

import os
from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise, repeat
from pathlib import Path
from typing import NamedTuple

from pykvd.store.mvcc.errors import StoreDamagedError
from pykvd.store.mvcc.integrity.page_format import (
    BRANCH,
    LEAF,
    META_PAGES,
    OVERFLOW,
    PAGE,
    PAGE_SIZES,
    Meta,
    Tree,
    children_of,
    current_meta,
    pointers,
    read_meta,
)
from pykvd.store.mvcc.integrity.pages import FilePages
from pykvd.store.mvcc.integrity.record_checksum import CHECKSUM_BYTES, is_intact
from pykvd.store.mvcc.integrity.store_checksum import StoreChecksum, stored_checksum
from pykvd.store.mvcc.integrity.table_checksum import CHECKSUMS_KEY, Checksums, TableCheck
from pykvd.store.mvcc.integrity.verify import NEVER
from pykvd.store.mvcc.record import ID_BYTES
from pykvd.store.mvcc.tables import META_TABLE, RECORD_TABLE, SMALL_TABLES

#: If no meta page gives the page size, about this many pages are sampled for each possible size to
#: infer it.
_SAMPLES = 10_000


class Remnant(NamedTuple):
    """A record found in a corrupt file; `intact` is None if it has no checksum of its own."""

    id: int
    framed: bytes
    intact: bool | None


class SalvageReader:
    """Reads the tables and records that can still be found in a corrupt data file.

    Only the first `size` bytes are the data. Raises StoreDamagedError if the file has no pages, and
    OSError.
    """

    def __init__(self, file: Path, descriptor: int, size: int) -> None:
        #: Whether the salvaged state may be from before the file's last commit.
        self.may_be_older = False
        self._pages, self._trees = self._open(file, descriptor, size)
        self.page_size = self._pages.page_size
        #: The small tables that can be read, and match their checksums as far as that is known.
        self.tables: dict[str, dict[bytes, bytes]] = {}
        for name in set(SMALL_TABLES) & set(self._trees):
            with suppress(StoreDamagedError):
                self.tables[name] = dict(self._pages.entries(self._trees[name]))
        meta = self.tables.get(META_TABLE, {})
        check = TableCheck(meta)
        for name, entries in self.tables.items():
            check.add(name, entries.items())
        for name in check.differing():
            self.tables.pop(name, None)
        checksums = Checksums.decode(meta.get(CHECKSUMS_KEY, b""))
        self._checked_from = checksums.checked_from if checksums else NEVER
        #: Whether the small tables could be compared with their checksums, if the file ever had
        #: any.
        self.tables_checked = bool(checksums) or META_TABLE in self.tables
        tree = self._trees.get(RECORD_TABLE)
        self._count = tree.entries if tree else None
        self._written = stored_checksum(meta, tree.entries) if tree else None
        self._found = StoreChecksum()
        #: The ranges of record ids in which records may be missing; known once `records` has
        #: finished.
        self.gaps: list[tuple[int, int]] = []

    def _open(self, file: Path, descriptor: int, size: int) -> tuple[FilePages, dict[str, Tree]]:
        """Begin at the newest meta page that leads to the tables."""
        metas: list[Meta] = []
        for offset in (0, *PAGE_SIZES):
            with suppress(StoreDamagedError):
                meta = read_meta(file, descriptor, offset)
                if offset in (0, meta.page_size):
                    metas.append(meta)
        metas.sort(reverse=True)
        try:
            current = current_meta(file, descriptor)
        except StoreDamagedError:
            metas = metas or _inferred_metas(descriptor, size)
            if not metas:
                raise
            current = None
        for meta in metas:
            with suppress(StoreDamagedError):
                pages = FilePages(file, descriptor, size, meta)
                trees = pages.tables()
                if RECORD_TABLE in trees:
                    self.may_be_older = meta != current
                    return pages, trees
        return FilePages(file, descriptor, size, current or metas[0]), {}

    @property
    def matches_checksum(self) -> bool | None:
        """Whether the records found match the file's checksum; None if it has no checksum.

        The result is valid once `records` has finished.
        """
        return self._written and self._written == self._found

    def records(self) -> Iterator[Remnant]:
        """All records that can be found, in no particular order."""
        tree = self._trees.get(RECORD_TABLE)
        stack = [(tree.root, 0, NEVER)] if tree and tree.entries else []
        damaged: list[tuple[int, int]] = []
        all_checked = True
        while stack:
            number, low, high = stack.pop()
            try:
                is_leaf, page = self._pages.page(number)
            except StoreDamagedError:
                self.gaps.append((low, high))
                continue
            if is_leaf:
                before = self._found.records
                verdicts = set[bool | None]()
                for record in self._leaf(number, page):
                    verdicts.add(record.intact)
                    yield self._counted(record)
                if False in verdicts:
                    damaged.append((low, high))
                if None in verdicts:
                    all_checked = False
                if self._found.records - before < len(pointers(page)):
                    self.gaps.append((low, high))
                continue
            children = children_of(page)
            bounds = [low, *(int.from_bytes(key) for key, _ in children[1:]), high]
            spans = pairwise(bounds) if bounds == sorted(bounds) else repeat((low, high))
            stack += [(child, *span) for (_, child), span in zip(children, spans, strict=False)]
        is_count_exact = True
        if self._found.records != self._count:
            self.gaps = self.gaps or [(0, NEVER)]
            try:
                self._pages.read_free_list()
            except StoreDamagedError:
                # Without LMDB's free list, the search for unreferenced pages also finds free pages,
                # which hold removed records. A matching count of records then does not prove that
                # none is missing.
                is_count_exact = False
            yield from map(self._counted, self._orphans(with_free=not is_count_exact))
        if self.matches_checksum or (is_count_exact and self._found.records == self._count):
            self.gaps.clear()
        if self.matches_checksum is False and not self.gaps:
            # The number of records is right but their ids are not: a corrupt pointer may lead to a
            # stale record.
            self.gaps = damaged or ([(0, NEVER)] if all_checked else [])

    def _orphans(self, *, with_free: bool) -> Iterator[Remnant]:
        """The records of leaves to which no branch leads any more."""
        known: set[int] = set()
        for number in self._pages.unseen():
            try:
                is_leaf, page = self._pages.page(number)
            except StoreDamagedError:
                continue
            for record in self._leaf(number, page) if is_leaf else ():
                # A free page holds removed records, whose large values may have been overwritten.
                # So if the search includes free pages, accept a record only if its id lies in a
                # range where records are missing, and it is not known to be corrupt.
                is_stale = with_free and (record.intact is False or not self._in_gap(record.id))
                if not is_stale and record.id not in known:
                    known.add(record.id)
                    yield record

    def _in_gap(self, record_id: int) -> bool:
        return any(low <= record_id < high for low, high in self.gaps)

    def _counted(self, record: Remnant) -> Remnant:
        summed = [record.framed] if record.intact is None else []
        self._found = self._found.changed([record.id], summed)
        return record

    def _leaf(self, number: int, page: bytes) -> Iterator[Remnant]:
        for node in dict.fromkeys(pointers(page)):
            try:
                key, stored = self._pages.entry(number, page, node)
            except StoreDamagedError:
                continue
            if len(key) != ID_BYTES or not stored:
                continue
            record_id = int.from_bytes(key)
            intact = is_intact(key, stored) or (None if record_id < self._checked_from else False)
            yield Remnant(record_id, stored[:-CHECKSUM_BYTES] if intact else stored, intact)


def _inferred_metas(descriptor: int, size: int) -> list[Meta]:
    """Infer a meta page for a file that has lost both; return an empty list if that fails.

    The page size is the one at which most pages begin with their own number.
    """

    def pages_found(page_size: int) -> int:
        found = 0
        count = size // page_size
        for number in range(META_PAGES, count, count // _SAMPLES + 1):
            stored, _, kind, _, _ = PAGE.unpack(os.pread(descriptor, PAGE.size, number * page_size))
            if stored == number and kind in (BRANCH, LEAF, OVERFLOW):
                found += 1
        return found

    found, page_size = max((pages_found(each), each) for each in PAGE_SIZES)
    # Use a placeholder for the B+ trees that the lost meta pages described. Its root is page 0,
    # which belongs to no tree, so reading it reports damage.
    lost = Tree(0, 0, 0, 0, 0, 0, 0, root=0)
    return [Meta(0, size // page_size - 1, page_size, lost, lost)] if found else []
