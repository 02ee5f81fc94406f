"""Encodes events and WatchResponses; large ones are built in steps."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from itertools import compress, count
from operator import add
from typing import Final

from pykvd.common.etcd.protowire import (
    EVENT_PREV_KV,
    WATCH_EVENTS,
    WATCH_FRAGMENT,
    WATCH_ID,
    varint,
)
from pykvd.common.steps import ITEM_BYTES, Budget, Work, joined
from pykvd.store.mvcc.integrity.page_format import Records
from pykvd.store.mvcc.record import MAIN_SHIFT, TOMBSTONE, encode_delete_event
from pykvd.store.mvcc.store import KeyEvent, Store

#: The size of the prefix that gRPC puts before a message: a flag for compression, and the message's
#: length.
PREFIX_BYTES: Final = 5
#: Joining this many small events is charged to a step's `Budget` as one item of work.
_JOINED: Final = 16


def encode_event(event: KeyEvent, store: Store, previous_from: int | None) -> bytes:
    """The event as field 11 of a WatchResponse.

    With `previous_from` it includes `prev_kv`, if the event is newer than that revision.
    """
    main = event.record_id >> MAIN_SHIFT
    body = encode_delete_event(event.key, main) if event.record_id & TOMBSTONE else event.framed
    if previous_from is not None and main > previous_from:
        previous = store.index.replaced_by(event.key, event.record_id)
        if previous:
            body += EVENT_PREV_KV + store.backend.get(previous)[1:]
    return WATCH_EVENTS + varint(len(body)) + body


def encode_events(
    run: Records, keys: list[bytes], store: Store, previous_from: int | None, budget: Budget
) -> Work[list[bytes]]:
    """Encode many records as watch events; their previous values are read together."""
    ids, records = run
    bodies = [
        encode_delete_event(key, each >> MAIN_SHIFT) if each & TOMBSTONE else framed
        for each, key, framed in zip(ids, keys, records, strict=True)
    ]
    if previous_from is None:
        return _as_events(bodies)
    start = bisect_left(ids, (previous_from + 1) << MAIN_SHIFT)
    replaced = [store.index.replaced_by(keys[at], ids[at]) for at in range(start, len(ids))]
    positions = list(compress(count(start), replaced))
    wanted = list(filter(None, replaced))
    events: list[bytes] = []
    while wanted:
        some = store.backend.get_some(wanted, budget.step * ITEM_BYTES // 2)
        for at, framed in zip(positions, some, strict=False):
            bodies[at] += EVENT_PREV_KV + framed[1:]
        events += _as_events(bodies[len(events) : positions[len(some) - 1] + 1])
        del positions[: len(some)], wanted[: len(some)]
        if budget.spend(len(some), 2 * sum(map(len, some))):
            yield
    return events + _as_events(bodies[len(events) :])


def _as_events(bodies: list[bytes]) -> list[bytes]:
    sizes = list(map(len, bodies))
    heads = {size: WATCH_EVENTS + varint(size) for size in set(sizes)}
    return list(map(add, map(heads.__getitem__, sizes), bodies))


def response_head(header: bytes, watch_id: int, size: int) -> bytes:
    """Encode the start of a WatchResponse with `size` bytes of events, with its gRPC prefix."""
    identity = WATCH_ID + varint(watch_id) if watch_id else b""
    size += len(header) + len(identity)
    return size.to_bytes(PREFIX_BYTES, "big") + header + identity


class Responses:
    """A series of small WatchResponses, encoded once for all watchers with the same watch id."""

    def __init__(
        self, events: list[bytes], revisions: list[int], header: Callable[[int], bytes], last: int
    ) -> None:
        """Group encoded events into watch responses: one per revision, or with `last` only one.

        That single response is at the revision `last`.
        """
        #: The encoded header and the encoded events of each response.
        self._parts: list[tuple[bytes, bytes]] = []
        start = 0
        while not last and revisions[start] != revisions[-1]:
            end = bisect_right(revisions, revisions[start], start)
            self._parts.append((header(revisions[start]), b"".join(events[start:end])))
            start = end
        self._parts.append((header(last or revisions[-1]), b"".join(events[start:])))
        self.count = len(self._parts)
        self.events = len(events)
        #: The cached results of `frame`: all responses as bytes to send, by watch id.
        self.framed: dict[int, bytes] = {}
        #: The bytes of all responses, split at the places where the watch id goes; cached by the
        #: encoded id's length.
        self._around: dict[int, list[bytes]] = {}

    def frame(self, watch_id: int) -> bytes:
        """All responses for a watch, with their gRPC prefixes."""
        if self.count == 1:
            header, body = self._parts[0]
            framed = response_head(header, watch_id, len(body)) + body
        else:
            identity = WATCH_ID + varint(watch_id) if watch_id else b""
            framed = identity.join(self._around.get(len(identity)) or self._cut(len(identity)))
        self.framed[watch_id] = framed
        return framed

    def _cut(self, id_bytes: int) -> list[bytes]:
        around = []
        before = b""
        for header, body in self._parts:
            size = len(header) + id_bytes + len(body)
            around.append(before + size.to_bytes(PREFIX_BYTES, "big") + header)
            before = body
        around.append(before)
        self._around[id_bytes] = around
        return around


def responses(
    header: bytes, watch_id: int, events: list[bytes], limit: int, budget: Budget
) -> Work[list[bytes]]:
    """Encode a WatchResponse with these events; a `limit` above 0 splits it into fragments.

    Events are packed greedily into fragments below `limit` bytes (etcd API, fragment). An event is
    never split, so the fragment of a single large event can exceed the limit.
    """
    sizes: list[int] = []
    together = _JOINED * budget.step
    for start in range(0, len(events), together):
        sizes += map(len, events[start : start + together])
        if budget.spend(min(together, len(events) - start) // _JOINED):
            yield
    empty = len(response_head(header, watch_id, 0)) - PREFIX_BYTES
    built = []
    first = 0
    if 0 < limit <= empty + sum(sizes):
        size = empty = empty + len(WATCH_FRAGMENT)
        for position, length in enumerate(sizes):
            if position > first and size + length >= limit:
                piece = b"".join([WATCH_FRAGMENT, *events[first:position]])
                built.append(response_head(header, watch_id, len(piece)) + piece)
                if budget.spend((position - first) // 4, 2 * size):
                    yield
                first = position
                size = empty
            size += length
    pieces = [response_head(header, watch_id, sum(sizes[first:]))]
    for start in range(first, len(events), _JOINED):
        some = events[start : start + _JOINED]
        small = max(sizes[start : start + _JOINED]) < 4096
        pieces += [b"".join(some)] if small else some
        if budget.spend(1, len(pieces[-1]) if small else 0):
            yield
    built.append((yield from joined(pieces, budget)))
    return built
