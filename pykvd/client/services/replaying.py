"""Reads the changes of a range with a watch, which etcd serves too, and keeps none of them."""

from __future__ import annotations

import contextlib
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.watch_multiplexer import Watches
from pykvd.client.core.watching import Watcher
from pykvd.client.inputs import requests
from pykvd.client.services import calls
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import Event
    from pykvd.common.clocks import Duration

    Progress = Callable[[int, int], None]
    """Gets the numbers of revisions that are searched, and to be searched in all."""

PROGRESS_S: Final = 0.05
"""Seconds without an event after which a watch is asked whether it has caught up."""
OLD_ETCD: Final = ("3.4.", "3.5.")
"""Asked too early, they say yes (before 3.4.25, 3.5.8), or never answer (until 3.4.30, 3.5.12)."""
BEFORE_ANY_REVISION: Final = -2
"""Counts as compacted. Not -1, for which etcd drops the events of other watches."""
CHECK_S: Final = 1.0
"""Seconds between checks that the server still answers, while it searches in silence."""
LONGEST_SILENCE_S: Final = 600.0
"""No server searches that long; a proxy that drops requests for progress is silent for ever."""
VALUE_BYTES: Final = 32
"""Enough of a value's end to recognize that of a lock."""


def no_progress(_done: int, _total: int) -> None:
    """For a search that nobody looks at."""


class Replay:
    """The changes of `keys` up to revision `last`; `timeout` is for each request.

    Values are cut to their last `VALUE_BYTES`.
    """

    def __init__(
        self,
        engine: Engine,
        keys: rpc.RangeRequest,
        last: int,
        timeout: Duration | None,
        progress: Progress = no_progress,
    ) -> None:
        self._engine = engine
        self._keys = keys
        self._last = last
        self._timeout = timeout
        self._progress = progress

    def run(
        self, first: int, take: Callable[[list[Event]], None], *, prev_kv: bool = False
    ) -> Plan[None]:
        """Pass the events of each revision from `first` on to `take`; raises Compacted."""
        if first > self._last:
            return
        create = rpc.WatchCreateRequest(
            key=self._keys.key, range_end=self._keys.range_end, prev_kv=prev_kv
        )
        create.start_revision, reached = first, first - 1
        is_old_etcd = yield from self._is_old_etcd()
        with contextlib.closing(_Search(self._engine, create, is_old_etcd)) as search:
            while reached < self._last:
                events = yield from self._next(search, reached - first + 1, self._last - first + 1)
                reached = events[-1].revision if events else self._last
                for revision, group in groupby(events, lambda event: event.revision):
                    if revision <= self._last:
                        take(list(group))

    def _is_old_etcd(self) -> Plan[bool]:
        try:
            status = yield from calls.status(self._engine, None, self._timeout)
        except errors.PermissionDenied:  # only later releases check that
            return False
        return status.version.startswith(OLD_ETCD)

    def _next(self, search: _Search, done: int, total: int) -> Plan[list[Event]]:
        """The next whole revisions; none if the watch has caught up."""
        clock = self._engine.clock
        began = checked = clock()
        while True:
            self._progress(done, total)
            yield from search.start(self._engine.deadline(self._timeout))
            try:
                return (yield from search.fill(clock() + PROGRESS_S))
            except errors.EtcdError:
                raise
            except TimeoutError:
                pass
            if search.has_reached(self._last):
                return []
            if clock() - began >= LONGEST_SILENCE_S:
                raise errors.DeadlineExceeded("the server does not tell how far its watch has come")
            if clock() - checked >= CHECK_S:
                probe = rpc.RangeRequest(key=self._keys.key, count_only=True)
                yield from calls.range_(self._engine, probe, self._timeout)
                search.note_sign_of_life()
                checked = clock()
            search.ask_progress()


class _Search(Watcher):
    """A watch that can be asked whether it has caught up.

    An old etcd gets two `_Marker`s in turn before that question, and again after its answer, which
    can overtake events. It serves the watches that are behind in rounds, and cancels a marker as a
    round begins. So the second cancellation comes after all events of the first marker's round.
    """

    def __init__(self, engine: Engine, request: rpc.WatchCreateRequest, is_old_etcd: bool) -> None:
        self._new_marker = partial(_Marker, engine, request.key, request.range_end)
        super().__init__(engine, request, None)
        # Its own stream: a watch of a future revision on the shared one would stop the reports.
        self._watches = Watches(engine, engine.watches.signal)
        self._reported = 0
        """The revision of the last progress report on the present stream."""
        self._marker: _Marker | None = None
        self._needed_rounds = 2 if is_old_etcd else 0
        self.rounds = 0
        """The rounds that are known to have begun since the last message for this watch."""

    def has_reached(self, revision: int) -> bool:
        """Whether all events up to that revision have arrived."""
        return self._reported >= revision and self.rounds >= self._needed_rounds

    def ask_progress(self) -> None:
        """Request what `has_reached` lacks."""
        if self.rounds >= self._needed_rounds:
            self._watches.ask_progress()
        elif self._marker is None or self._marker.over:
            self._marker = self._new_marker(self)
            self._watches.add(self._marker)

    def note_sign_of_life(self) -> None:
        """Keep the stream, although a long round delays the confirmation of a marker."""
        self._watches.excuse_silence()

    def close(self) -> None:
        if self._marker:
            self._watches.close(self._marker)
            self._marker = None  # it refers back to the search
        super().close()

    def detached(self) -> None:
        self._reported = self.rounds = 0
        super().detached()

    def read(self, response: rpc.WatchResponse) -> list[Event]:
        self.rounds = 0
        if not (response.events or response.created):
            self._reported = response.header.revision
        # Copies, because a message keeps the memory of its values as long as any part of it lives.
        for event in response.events:
            event.kv.value = event.kv.value[-VALUE_BYTES:]
            if event.HasField("prev_kv"):
                event.prev_kv.value = event.prev_kv.value[-VALUE_BYTES:]
        return super().read(rpc.WatchResponse.FromString(response.SerializeToString()))


class _Marker(Watcher):
    """A watch that the server cancels as compacted, and so tells a search of a new round."""

    def __init__(self, engine: Engine, key: bytes, range_end: bytes, search: _Search) -> None:
        request = rpc.WatchCreateRequest(
            key=key, range_end=range_end, start_revision=BEFORE_ANY_REVISION
        )
        super().__init__(engine, request, None)
        self._search = search

    def end(self, failure: errors.EtcdError | None) -> None:
        super().end(failure)
        if isinstance(failure, errors.Compacted):
            self._search.rounds += 1
        elif failure:
            self._search.end(failure)


def replay_of_prefix(
    engine: Engine, prefix: bytes, timeout: Duration | None, progress: Progress
) -> Plan[Replay]:
    """For the changes up to now."""
    keys = requests.range_request(prefix, prefix=True, count_only=True)
    last = (yield from calls.range_(engine, keys, timeout)).revision
    return Replay(engine, keys, last, timeout, progress)


def compact_revision(engine: Engine, keys: rpc.RangeRequest, timeout: Duration | None) -> Plan[int]:
    """The revision up to which the changes are compacted; 0 if none is."""
    oldest = rpc.RangeRequest(key=keys.key, revision=1, count_only=True)
    with contextlib.suppress(errors.Compacted):
        yield from calls.range_(engine, oldest, timeout)
        return 0
    try:  # only the refusal of a watch has the number
        yield from Replay(engine, keys, 1, timeout).run(1, lambda _: None)
    except errors.Compacted as error:
        return error.compact_revision
    return 0
