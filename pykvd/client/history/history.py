"""Reads the changes of a key or prefix that are not compacted, and their times.

pykvd lists the revisions of a key. For a prefix, and at etcd, a watch searches the history. Only
pykvd has the times.
"""

from __future__ import annotations

import contextlib
from collections import deque
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.engine import prefix_of
from pykvd.client.history.replaying import Replay, compact_revision, no_progress
from pykvd.client.history.restores import HISTORY, count_back, restores, restores_in
from pykvd.client.inputs import arguments, requests
from pykvd.client.services import batches, calls
from pykvd.client.values import History, KeyChange, PrefixChange, PrefixHistory
from pykvd.common import clocks
from pykvd.common.etcd import methods
from pykvd.common.etcd.keyrange import common_prefix
from pykvd.pb import pykvd_pb2 as pb

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.history.replaying import Progress
    from pykvd.client.values import Event, KeyValue, Restore
    from pykvd.common.clocks import Duration

REVISION_AT: Final = methods.Method(
    methods.TIMELINE_REVISION_AT, pb.RevisionAtRequest, pb.RevisionAtResponse, repeatable=True
)
TIMES: Final = methods.Method(
    methods.TIMELINE_TIMES, pb.TimesRequest, pb.TimesResponse, repeatable=True
)
TIMES_AT_ONCE: Final = 10_000
#: How many versions of a key are read in one request when only their hashes are kept. At the
#: default limit of 1.5 MiB per value, they take 24 MiB.
VALUES_AT_ONCE: Final = 16
#: A search for the newest changes of a prefix first replays at least SHORTEST_SPAN revisions. While
#: it finds too few changes, it multiplies that span by SPAN_GROWTH.
SHORTEST_SPAN: Final = 100
SPAN_GROWTH: Final = 8

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MICROSECOND: Final = timedelta(microseconds=1)


def history(
    engine: Engine,
    key: arguments.Data,
    limit: int,
    timeout: Duration | None,
    progress: Progress = no_progress,
    *,
    digests: bool = False,
) -> Plan[History]:
    """The newest `limit` changes of a key with their times; 0 for all.

    With `digests` the changes have hashes in place of values, which still show what has changed.
    """
    name, limit = arguments.key("key", key), arguments.integer("limit", limit)
    while True:
        # Start over if another compaction happens during the reads.
        with contextlib.suppress(errors.Compacted):
            try:
                compacted, revisions, restored = yield from _listed(engine, name, limit, timeout)
            except errors.Unimplemented:
                compacted, revisions = yield from _searched(engine, name, limit, timeout, progress)
                restored = []
            found = yield from _with_values(
                engine, name, compacted, revisions, timeout, digests=digests
            )
            return replace(found, restores=restored)


def _listed(
    engine: Engine, key: bytes, limit: int, timeout: Duration | None
) -> Plan[tuple[int, list[int], list[Restore]]]:
    """Return the compacted revision, the revisions that changed a key, and the restores."""
    request = pb.HistoryRequest(key=prefix_of(engine) + key)
    newest_first = list[int]()
    while True:
        request.limit = limit and limit - len(newest_first)
        response = yield from engine.call(HISTORY, request, timeout)
        newest_first += [change.revision for change in response.changes]
        if not (response.more and response.changes) or len(newest_first) == limit:
            break
        request.before_revision = newest_first[-1]
    # Revision 1 is the empty store, so a compaction up to it has removed nothing.
    compacted = response.compact_revision if response.compact_revision > 1 else 0
    revisions = [revision for revision in reversed(newest_first) if revision > compacted]
    return compacted, revisions, restores_in(response)


def _searched(
    engine: Engine, key: bytes, limit: int, timeout: Duration | None, progress: Progress
) -> Plan[tuple[int, list[int]]]:
    """Return the compacted revision and the revisions that changed a key, using etcd's calls.

    Each version leads to the one before, up to the key's creation. A watch searches for older
    changes.
    """
    request = requests.range_request(key, keys_only=True)
    compacted = yield from compact_revision(engine, request, timeout)
    found = yield from calls.range_(engine, request, timeout)
    last = found[0].mod_revision if found else found.revision
    newest_first = list[int]()
    while found and found[0].mod_revision > compacted and len(newest_first) < limit:
        newest_first.append(found[0].mod_revision)
        request.revision = last = found[0].mod_revision - 1
        found = yield from calls.range_(engine, request, timeout)
    older = deque[int](maxlen=limit - len(newest_first) if limit else None)
    if older.maxlen != 0 and not (found and found[0].mod_revision <= compacted):
        replay = Replay(engine, request, last, timeout, progress)
        yield from replay.run(compacted + 1, lambda events: older.append(events[0].revision))
    return compacted, [*older, *reversed(newest_first)]


def _with_values(
    engine: Engine,
    key: bytes,
    compacted: int,
    revisions: list[int],
    timeout: Duration | None,
    *,
    digests: bool,
) -> Plan[History]:
    request = requests.range_request(key, revision=compacted)
    base = (yield from calls.get(engine, request, timeout)) if compacted else None
    wanted = [revisions[0] - 1, *revisions] if revisions else []
    read = _read_digests if digests else batches.read_versions
    states = yield from read(engine, key, wanted, timeout)
    known = yield from times(engine, revisions, timeout)
    changes = [
        KeyChange(revision, states[at], states[at + 1], known.get(revision))
        for at, revision in enumerate(revisions)
    ]
    return History(changes, compacted, base)


def _read_digests(
    engine: Engine, key: bytes, revisions: Sequence[int], timeout: Duration | None
) -> Plan[list[KeyValue | None]]:
    """Read one key as of each revision, with a hash in place of each value."""
    found: list[KeyValue | None] = []
    for start in range(0, len(revisions), VALUES_AT_ONCE):
        some = revisions[start : start + VALUES_AT_ONCE]
        found += [
            each and each._replace(value=sha256(each.value).digest())
            for each in (yield from batches.read_versions(engine, key, some, timeout))
        ]
    return found


def prefix_history(
    engine: Engine,
    prefix: arguments.Data,
    limit: int,
    timeout: Duration | None,
    progress: Progress = no_progress,
) -> Plan[PrefixHistory]:
    """The newest `limit` revisions that changed keys below a prefix; 0 for all."""
    name = arguments.data("prefix", prefix)
    limit = arguments.integer("limit", limit)
    keys = requests.range_request(name, prefix=True, count_only=True)
    last = (yield from calls.range_(engine, keys, timeout)).revision
    replay = Replay(engine, keys, last, timeout, progress)
    while True:
        compacted = yield from compact_revision(engine, keys, timeout)
        restored = yield from restores(engine, name, timeout)
        starts = _recent_starts(limit, compacted, last, restored) if limit else ()
        # Start over if another compaction happens during the search.
        with contextlib.suppress(errors.Compacted):
            found = yield from _newest(replay, limit, starts, compacted)
            break
    known = yield from times(engine, [each.revision for each in found], timeout)
    changes = [each._replace(time=known.get(each.revision)) for each in found]
    return PrefixHistory(changes, compacted, restored)


def _recent_starts(limit: int, compacted: int, last: int, restored: list[Restore]) -> Iterator[int]:
    """Yield ever older revisions from which a replay may find the newest `limit` changes.

    A watch runs only forwards, so the search has to guess where to start. If the prefix has fewer
    than `limit` changes, every guess fails and the whole history is replayed. To keep that waste
    small, the guesses grow fast and stop at half of the history.
    """
    span = max(SHORTEST_SPAN, 2 * limit)
    while count_back(last, 2 * span, restored) > compacted:
        yield count_back(last, span, restored)
        span *= SPAN_GROWTH


def _newest(
    replay: Replay, limit: int, starts: Iterable[int], compacted: int
) -> Plan[deque[PrefixChange]]:
    """Replay from each start until one has `limit` changes after it, or else replay all."""
    for start in starts:
        # Restoring a backup skips revisions, and reading one of those raises Compacted. `start` may
        # be one, because behind etcd's proxy the client cannot learn which were skipped. Ignoring
        # Compacted here hides no real compaction, because the full replay below would raise it too.
        with contextlib.suppress(errors.Compacted):
            if len(found := (yield from _summaries(replay, start, limit))) == limit:
                return found
    return (yield from _summaries(replay, compacted + 1, limit))


def _summaries(replay: Replay, start: int, limit: int) -> Plan[deque[PrefixChange]]:
    found = deque[PrefixChange](maxlen=limit or None)
    yield from replay.run(start, lambda events: found.append(_summary(events)))
    return found


def _summary(events: list[Event]) -> PrefixChange:
    created = sum(event.created for event in events)
    deleted = sum(event.deleted for event in events)
    shared = common_prefix([event.key for event in events])
    updated = len(events) - created - deleted
    return PrefixChange(events[0].revision, None, created, updated, deleted, shared)


def times(
    engine: Engine, revisions: list[int], timeout: Duration | None
) -> Plan[dict[int, datetime]]:
    """Return the time at which each revision was written, leaving out unknown ones."""
    found: dict[int, datetime] = {}
    with contextlib.suppress(errors.Unimplemented):
        for start in range(0, len(revisions), TIMES_AT_ONCE):
            batch = revisions[start : start + TIMES_AT_ONCE]
            response = yield from engine.call(TIMES, pb.TimesRequest(revisions=batch), timeout)
            known = zip(batch, response.times_ns, strict=True)
            found |= {revision: _moment(time_ns) for revision, time_ns in known if time_ns}
    return found


def _moment(time_ns: int) -> datetime:
    return _EPOCH + time_ns // 1000 * _MICROSECOND


def nanoseconds(time: object, field: str = "time") -> int:
    """Convert a datetime, a timestamp or an age to nanoseconds since the epoch.

    Raises TypeError or ValueError.
    """
    if isinstance(time, timedelta):
        seconds = clocks.wall() - (arguments.seconds(field, time) if time else 0)
    elif isinstance(time, datetime):
        seconds = time.timestamp()
    elif isinstance(time, int | float) and not isinstance(time, bool):
        seconds = time
    else:
        kind = type(time).__name__
        raise TypeError(f"{field}: expected a datetime, a timestamp or a timedelta, got {kind}")
    # A caller who passes a small number probably means an age, so refuse it.
    if not 1e9 <= seconds < 9e9:
        raise ValueError(f"{field}: {time} is not between 2001 and 2255; an age is a timedelta")
    return round(seconds * 1e6) * 1000


def revision_at(engine: Engine, time_ns: int, timeout: Duration | None) -> Plan[int]:
    """Return the newest revision at a time; raises Compacted if it can no longer be read."""
    when = f"{_moment(time_ns):%Y-%m-%dT%H:%M:%SZ}"
    try:
        response = yield from engine.call(
            REVISION_AT, pb.RevisionAtRequest(time_ns=time_ns), timeout
        )
    except errors.Compacted:
        raise errors.Compacted((yield from _why_unknown(engine, when, timeout))) from None
    if response.revision < response.compact_revision:
        error = errors.Compacted(
            f"the state at {when} (revision {response.revision}) is compacted; "
            f"the oldest that can be read is revision {response.compact_revision}"
        )
        error.compact_revision = response.compact_revision
        raise error
    return response.revision


def _why_unknown(engine: Engine, when: str, timeout: Duration | None) -> Plan[str]:
    """Explain why the server cannot find the revision for a time older than its records."""
    unknown = "the server has no times that old, as after a restore from etcd: name a revision"
    try:
        oldest = requests.range_request(b"\0", revision=1, count_only=True)
        yield from calls.range_(engine, oldest, timeout)
    except (errors.Compacted, errors.PermissionDenied):
        return f"{when} is older than the kept history, which was compacted, or {unknown}"
    return f"the revision at {when} is unknown; {unknown}"
