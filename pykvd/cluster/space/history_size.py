"""Measures how much of a store's file is history, which a compaction would remove."""

import asyncio
from collections.abc import Iterable
from itertools import chain, islice

import lmdb

from pykvd.common.logs import get_logger
from pykvd.store.mvcc.backend.backend import PAGE_FACTOR, Backend
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.index import ids_of
from pykvd.store.mvcc.record import MAIN_SHIFT
from pykvd.store.mvcc.store import Store

#: Bytes that each record takes in the store's file beside its data: its id, and LMDB's node.
RECORD_FILE_BYTES = 22
#: Records that are measured in one step of the event loop.
STEP_RECORDS = 256
#: Seconds that a measurement pauses between two steps, so that requests are served.
STEP_PAUSE_S = 0.001

_log = get_logger("quota")


async def history_bytes(store: Store, enough: float = float("inf")) -> int:
    """Measure the records that a compaction would remove; stop once they have `enough` bytes.

    Returns 0 if a compaction intervenes.
    """
    # A compaction keeps the deletions of its own revision.
    newest = store.revision << MAIN_SHIFT
    past = chain.from_iterable(list(store.index.past.values()))
    return await _measure(store, (each for each in past if each < newest), enough)


async def compaction_frees(store: Store, wanted: float) -> bool:
    """Estimate whether dropping all history would free `wanted` bytes of the store's file."""
    history = await history_bytes(store, wanted)
    if history >= wanted or PAGE_FACTOR * history < wanted:
        return history >= wanted
    # The records take more room in their pages than they have bytes, and here that decides. So
    # count the history's share of all records.
    past = await _measure(store, chain.from_iterable(list(store.index.past.values())))
    live = await _measure(store, ids_of(store.index.live.values()))
    return past + live >= history and store.backend.size_in_use * history >= wanted * (past + live)


async def _measure(store: Store, ids: Iterable[int], enough: float = float("inf")) -> int:
    """Add up the sizes of records, which may differ by any factor; 0 if a compaction intervenes."""
    index = store.index
    compacted = store.compact_revision
    remaining = iter(ids)
    size = 0
    while size < enough and (step := list(islice(remaining, STEP_RECORDS))):
        try:
            size += _room(store.backend, step)
        except (CorruptStoreError, lmdb.Error) as error:
            _log.warn("cannot measure the history", error=str(error))
            return 0
        await asyncio.sleep(STEP_PAUSE_S)
        if store.index is not index or store.compact_revision != compacted:
            return 0
    return size


def _room(backend: Backend, ids: list[int]) -> int:
    """Return the bytes that records take in the file; one above half a page takes whole pages."""
    page = backend.environment.page_size
    together = backend.size_of(ids)
    if together.largest + RECORD_FILE_BYTES <= page // 2:
        return together.total + RECORD_FILE_BYTES * len(ids)
    sizes = (backend.size_of([each]).total + RECORD_FILE_BYTES for each in ids)
    return sum(size if size <= page // 2 else -(-size // page) * page for size in sizes)
