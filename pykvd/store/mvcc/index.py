"""The in-memory index of the records of each key.

- `live` has the newest record of every existing key: only its id while the key is at version 1
  (which then includes create_revision), else `(id, create_revision, version)`.
- `past` has, for keys changed or deleted since the last compaction, the ids that are no longer in
  `live`, ascending; a deleted key's list ends with its tombstone.
- `_sorted` orders the live keys, so that counting a range costs O(log n); `_deleted` orders the
  keys that are only in `past`. Reads of old revisions use both.
- `_churn` has the ids of recent *churn events*, which are creations and deletions of keys, and
  `_churn_keys` their keys. They tell how many keys a recent revision had, and which of the
  deleted ones.

Invariant: a key is in `live`, in `past`, or in both, and the ids of `past[key]` are smaller than
the id in `live[key]`.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import compress, filterfalse, islice, repeat
from typing import Final, cast

from pykvd.common.etcd.keyrange import FROM_KEY
from pykvd.common.steps import ITEM_BYTES, STEP, fitting
from pykvd.store.mvcc.record import FRESH, LEASED, MAIN_SHIFT, SUB_SHIFT, TOMBSTONE
from pykvd.store.mvcc.sorted_keys import SortedKeys

LiveEntry = int | tuple[int, int, int]
#: A page of a key range: the keys, and for each key its present or former entry in `Index.live`.
Page = tuple[list[bytes], list[LiveEntry]]
#: The part of a range that is still to be read, as the `key` and `range_end` of a request.
Resume = tuple[bytes, bytes]

#: A batch of records for loading the index, in id order: their ids, their keys, and their entries
#: for `Index.live` (for a tombstone, its id).
Slice = tuple[list[int], list[bytes], list[LiveEntry]]

#: The keys of one page of a range take at most this many bytes, unless the page has only one key.
PAGE_BYTES: Final = STEP * ITEM_BYTES
#: The index remembers at least this many recent creations and deletions of keys, unless they are
#: compacted.
CHURN_KEPT: Final = 50_000
#: Searching this many churn events (creations and deletions of keys) takes about as long as looking
#: up one key at an old revision.
CHURN_EVENTS_PER_KEY: Final = 4
#: A deletion of at most this many keys removes them one by one, which for so few is faster than the
#: code for bulk deletions.
_FEW_KEYS: Final = 4
_NO_IDS: Final[list[int]] = []


class Index:
    """Maps each key to the ids of its current and past records."""

    def __init__(self) -> None:
        self.live: dict[bytes, LiveEntry] = {}
        self.past: dict[bytes, list[int]] = {}
        self._sorted = SortedKeys()
        self._deleted = SortedKeys()
        self._churn: list[int] = []
        self._churn_keys: list[bytes] = []
        #: The index remembers every creation and deletion of a key after this revision.
        self._churn_from = 0

    def load(self, slices: Iterable[Slice]) -> None:
        """Fill an empty index from the records of a store, in the order of their ids."""
        live = self.live
        past = self.past
        record_id = 0
        for ids, keys, entries in slices:
            record_id = ids[-1]
            for each, key, entry in zip(ids, keys, entries, strict=True):
                old = live.setdefault(key, entry)
                if old != entry:
                    past.setdefault(key, []).append(old if isinstance(old, int) else old[0])
                    live[key] = entry
                if each & TOMBSTONE:
                    del live[key]
                    past.setdefault(key, []).append(each)
        self._sorted = SortedKeys(live)
        self._deleted = SortedKeys(filterfalse(live.__contains__, past))
        self._churn_from = record_id >> MAIN_SHIFT

    def put(self, key: bytes, main: int, sub: int, leased: bool) -> tuple[int, int, int, int]:
        """Record a put; returns `(id, create_revision, version, id of the version before or 0)`."""
        record_id = main << MAIN_SHIFT | sub << SUB_SHIFT | (LEASED if leased else 0)
        entry = self.live.get(key)
        if entry is None:
            record_id |= FRESH
            self.live[key] = record_id
            self._sorted.add(key)
            if key in self.past:
                self._deleted.remove(key)
            self._churn.append(record_id)
            self._churn_keys.append(key)
            if len(self._churn) > 2 * CHURN_KEPT:
                self._forget_churn()
            return record_id, main, 1, 0
        if isinstance(entry, int):
            previous = entry
            create = entry >> MAIN_SHIFT
            version = 2
        else:
            previous, create, version = entry
            version += 1
        self.live[key] = (record_id, create, version)
        ids = self.past.get(key)
        if ids is None:
            self.past[key] = [previous]
        else:
            ids.append(previous)
        return record_id, create, version, previous

    def delete(self, keys: Sequence[bytes], main: int, sub: int) -> list[int]:
        """Record the deletion of live keys; returns the tombstones' ids.

        `sub` is the sub-revision of the first deletion.
        """
        live = self.live
        past = self.past
        first = main << MAIN_SHIFT | sub << SUB_SHIFT | TOMBSTONE
        ids = list(range(first, first + (len(keys) << SUB_SHIFT), 1 << SUB_SHIFT))
        ended = zip(map(live.pop, keys), ids, strict=True)
        pairs = [[entry if isinstance(entry, int) else entry[0], each] for entry, each in ended]
        # Use one dictionary lookup per key, because most keys of a large deletion have no past
        # records yet.
        lists = list(map(past.setdefault, keys, pairs))
        if lists != pairs:
            for older, pair in zip(lists, pairs, strict=True):
                if older is not pair:
                    older.extend(pair)
        if len(keys) <= _FEW_KEYS:
            for key in keys:
                self._sorted.remove(key)
                self._deleted.add(key)
        else:
            ascending = sorted(keys)
            self._sorted.remove_all(ascending)
            self._deleted.add_all(ascending)
        self._churn += ids
        self._churn_keys += keys
        if len(self._churn) > 2 * CHURN_KEPT:
            self._forget_churn()
        return ids

    def _forget_churn(self) -> None:
        self._churn_from = self._churn[-CHURN_KEPT - 1] >> MAIN_SHIFT
        del self._churn[:-CHURN_KEPT], self._churn_keys[:-CHURN_KEPT]

    def forget_churn_until(self, revision: int) -> None:
        """Forget the creations and deletions that only reads before `revision` need."""
        self._churn_from = max(self._churn_from, revision)
        end = bisect_left(self._churn, (revision + 1) << MAIN_SHIFT)
        del self._churn[:end], self._churn_keys[:end]

    def count_churn_events(self, revision: int) -> int | None:
        """The number of creations and deletions after a revision, or None if it is too old."""
        if revision < self._churn_from:
            return None
        return len(self._churn) - bisect_left(self._churn, (revision + 1) << MAIN_SHIFT)

    def churn_events(self, revision: int) -> tuple[list[int], list[bytes]]:
        """Return the record ids and keys of the creations and deletions after a revision."""
        first = bisect_left(self._churn, (revision + 1) << MAIN_SHIFT)
        return self._churn[first:], self._churn_keys[first:]

    def churned_keys(self, revision: int, most: int = 2 * CHURN_KEPT) -> list[bytes] | None:
        """Return the keys that were created or deleted after a revision.

        Returns None if the revision is too old, or if there are more than `most` such events.
        """
        count = self.count_churn_events(revision)
        if count is None or count > most:
            return None
        return self._churn_keys[len(self._churn_keys) - count :]

    def find(self, key: bytes) -> tuple[int, int, int] | None:
        """Return `(id, create_revision, version)` of a live key; None for any other key."""
        entry = self.live.get(key)
        if isinstance(entry, int):
            return entry, entry >> MAIN_SHIFT, 1
        return entry

    def mod_revision(self, key: bytes) -> int:
        """The revision of a live key's last change; 0 for any other key."""
        entry = self.live.get(key, 0)
        return (entry if isinstance(entry, int) else entry[0]) >> MAIN_SHIFT

    def keys(self, key: bytes, end: bytes, *, reverse: bool = False) -> Iterator[bytes]:
        """Live keys in `[key, end)`, in order; an empty `end` means the single key."""
        if not end:
            return iter((key,) if key in self.live else ())
        return _slice(self._sorted, key, end, reverse=reverse)

    def count(self, key: bytes, end: bytes) -> int:
        """Number of live keys in the range, in O(log n)."""
        if not end:
            return 1 if key in self.live else 0
        return self._sorted.count_between(key, None if end == FROM_KEY else end)

    def count_with_deleted(self, key: bytes, end: bytes) -> int:
        """The most keys that a read of `[key, end)` at an old revision examines, in O(log n)."""
        deleted = self._deleted.count_between(key, None if end == FROM_KEY else end)
        return self.count(key, end) + deleted

    def id_at(self, key: bytes, revision: int) -> int:
        """The id of the version of `key` that was current at `revision`, or 0."""
        entry = self.entry_at(key, revision)
        return entry if isinstance(entry, int) else entry[0]

    def deletes(self, key: bytes, revision: int) -> bool:
        """Whether a revision deletes the key, even if it then creates it again."""
        ids = self.past.get(key, ())
        first, last = (bisect_left(ids, each << MAIN_SHIFT) for each in (revision, revision + 1))
        return any(record_id & TOMBSTONE for record_id in ids[first:last])

    def history(self, key: bytes, before: int, limit: int) -> list[int]:
        """The ids of a key's last `limit` records below the id `before`, ascending."""
        ids = self.past.get(key, [])
        entry = self.live.get(key)
        newest = [] if entry is None else ids_of([entry])
        end = bisect_left(ids, before)
        found = ids[max(0, end - limit) : end] + [each for each in newest if each < before]
        return found[-limit:]

    def deleted(self, key: bytes, end: bytes) -> Iterator[bytes]:
        """Deleted keys in `[key, end)` that still have records, in order."""
        if not end:
            return iter((key,) if key in self.past and key not in self.live else ())
        return _slice(self._deleted, key, end)

    def replaced_by(self, key: bytes, record_id: int) -> int:
        """The id of the key's version before the revision of one of its records, or 0."""
        # A key that is deleted and put again in one transaction has no value before the put.
        return 0 if record_id & FRESH else self._past_at(key, record_id >> MAIN_SHIFT << MAIN_SHIFT)

    def _past_at(self, key: bytes, bound: int) -> int:
        return _last_before(self.past.get(key), bound)

    def page(
        self, key: bytes, end: bytes, limit: int, *, reverse: bool = False
    ) -> tuple[Page, Resume | None]:
        """Return up to `limit` live keys of a range with their entries, and the remaining range."""
        names, rest = self.first_keys(key, end, limit, reverse=reverse)
        return (names, list(map(self.live.__getitem__, names))), rest

    def first_keys(
        self, key: bytes, end: bytes, limit: int, *, reverse: bool = False
    ) -> tuple[list[bytes], Resume | None]:
        """Up to `limit` live keys of a range, and the remaining range, None at the end."""
        if end:
            names = _first(self._sorted, key, end, limit + 1, reverse=reverse)
        else:
            names = list(self.keys(key, end))
        return names, _rest(names, limit, key, end, reverse=reverse)

    def page_at(
        self, key: bytes, end: bytes, revision: int, limit: int, *, reverse: bool = False
    ) -> tuple[Page, Resume | None]:
        """Return a page of a range's keys and entries at an old revision, and the remaining range.

        Keys that did not exist at the revision may count against `limit`.
        """
        names = [key]
        rest = None
        if end:
            names = _first(self._sorted, key, end, limit + 1, reverse=reverse)
            if deleted := self._first_deleted(key, end, revision, limit + 1, reverse=reverse):
                names = sorted(names + deleted, reverse=reverse)[: limit + 1]
            rest = _rest(names, limit, key, end, reverse=reverse)
        bound = (revision + 1) << MAIN_SHIFT
        # Look up each key as `entry_at` does, but in bulk passes, so that the CPU overlaps the
        # cache misses.
        entries: list[LiveEntry] = list(map(self.live.get, names, repeat(bound)))
        changed = [at for at, each in enumerate(ids_of(entries)) if each >= bound]
        pasts = list(map(self.past.get, [names[at] for at in changed], repeat(_NO_IDS)))
        positions = list(map(bisect_left, pasts, repeat(bound)))
        for at, ids, position in zip(changed, pasts, positions, strict=True):
            last = ids[position - 1] if position else 0
            entries[at] = 0 if last & TOMBSTONE else last
        if changed and not all(entries):
            names, entries = list(compress(names, entries)), list(filter(None, entries))
        return (names, entries), rest

    def _first_deleted(
        self, key: bytes, end: bytes, revision: int, limit: int, *, reverse: bool
    ) -> list[bytes]:
        """Return a range's first deleted keys; may omit those already gone at `revision`."""
        names = _first(self._deleted, key, end, limit, reverse=reverse)
        if not names or self.id_at(names[-1], revision):
            return names
        # The last of these deleted keys was already gone at the wanted revision, and many more such
        # keys may follow, as in a queue. To skip them, take the keys from the index's list of
        # creations and deletions since that revision.
        churned = self.churned_keys(revision, CHURN_EVENTS_PER_KEY * len(names))
        if churned is None:
            return names
        inside = {name for name in churned if key <= name and (name < end or end == FROM_KEY)}
        return sorted(filterfalse(self.live.__contains__, inside), reverse=reverse)[:limit]

    def entry_at(self, key: bytes, revision: int) -> LiveEntry:
        """Return the index entry of the key's version at `revision`, or 0 if it had none.

        An id that is not FRESH means that the key was overwritten, but not how often.
        """
        entry = self.live.get(key)
        if entry is not None:
            record_id = entry if isinstance(entry, int) else entry[0]
            if record_id >> MAIN_SHIFT <= revision:
                return entry
        return self._past_at(key, (revision + 1) << MAIN_SHIFT)

    def compact_key(self, key: bytes, revision: int) -> list[int]:
        """Remove the ids of `key` that a compaction at `revision` removes, and return them.

        All versions after `revision` are kept, and the newest at or below it, unless that is a
        tombstone older than `revision`.
        """
        ids = self.past.get(key)
        if ids is None:
            return []
        bound = (revision + 1) << MAIN_SHIFT
        entry = self.live.get(key)
        current = entry if entry is None or isinstance(entry, int) else entry[0]
        if current is not None and current < bound:
            return self.past.pop(key)
        cut = bisect_left(ids, bound)
        newest = ids[cut - 1] if cut else 0
        if not (newest & TOMBSTONE and newest >> MAIN_SHIFT < revision):
            cut = max(0, cut - 1)
        dropped = ids[:cut]
        if cut < len(ids):
            self.past[key] = ids[cut:]
            return dropped
        del self.past[key]
        if current is None:
            self._deleted.remove(key)
        return dropped


def ids_of(entries: Iterable[LiveEntry]) -> list[int]:
    """Return the record id in each of these index entries (values of `Index.live`)."""
    return [entry if isinstance(entry, int) else entry[0] for entry in entries]


def _last_before(ids: list[int] | None, bound: int) -> int:
    """The last of a key's past ids below `bound`; 0 if there is none, or it is a deletion."""
    if not ids:
        return 0
    last = ids[-1]
    if last >= bound:
        position = bisect_left(ids, bound)
        last = ids[position - 1] if position else 0
    return 0 if last & TOMBSTONE else last


def _slice(keys: SortedKeys, key: bytes, end: bytes, *, reverse: bool = False) -> Iterator[bytes]:
    if end == FROM_KEY:
        return cast("Iterator[bytes]", keys.irange(key, None, reverse=reverse))
    if key >= end:
        return iter(())
    return cast("Iterator[bytes]", keys.irange(key, end, (True, False), reverse=reverse))


def _first(keys: SortedKeys, key: bytes, end: bytes, limit: int, *, reverse: bool) -> list[bytes]:
    if reverse:
        return list(islice(_slice(keys, key, end, reverse=True), limit))
    return keys.between(key, None if end == FROM_KEY else end, limit)


def _rest(
    names: list[bytes], limit: int, key: bytes, end: bytes, *, reverse: bool
) -> Resume | None:
    """Cut `names` to `limit` keys and PAGE_BYTES; return the remaining range, or None."""
    limit = min(limit, fitting(names, PAGE_BYTES))
    if len(names) <= limit:
        return None
    following = names[limit]
    del names[limit:]
    return (key, following + b"\x00") if reverse else (following, end)
