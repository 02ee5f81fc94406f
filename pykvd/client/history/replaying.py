"""Streams the past changes of a range through a watch, which etcd serves too."""

from __future__ import annotations

import contextlib
from itertools import groupby
from typing import TYPE_CHECKING, Final

from pykvd.client import errors
from pykvd.client.core.markers import needs_markers
from pykvd.client.core.watch_multiplexer import Watches
from pykvd.client.core.watching import Watcher
from pykvd.client.history.proxied_search import ProxiedSearch, is_behind_etcds_proxy
from pykvd.client.inputs import requests
from pykvd.client.services import calls
from pykvd.common.formats import RESTORE_MARKER
from pykvd.common.version import API_VERSION
from pykvd.pb import rpc_pb2 as rpc

if TYPE_CHECKING:
    from collections.abc import Callable

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan
    from pykvd.client.values import Event
    from pykvd.common.clocks import Duration

    Progress = Callable[[int, int], None]
    """A callback that gets the number of revisions searched so far, and the total."""

PROGRESS_S: Final = 0.05
"""Seconds without an event after which a watch is asked whether it has caught up."""
CHECK_S: Final = 1.0
"""Seconds between checks that the server still responds, while it searches in silence."""
LONGEST_SILENCE_S: Final = 600.0
"""Seconds of silence after which a search fails. No server searches that long, but an unknown proxy
may drop requests for progress.
"""
CUTTING_CHECKS: Final = 5
"""Checks without a message after which etcd is asked for whole batches. Fragments bound our memory,
but etcd's time to cut one grows with the square of its events."""
WHOLE_BATCH_BYTES: Final = 256 << 20
"""The largest store that is asked for whole batches; a batch can be as large as the store."""
VALUE_BYTES: Final = 32
"""How many bytes of a value's end are kept: enough to recognize the value of a lock."""


def no_progress(_done: int, _total: int) -> None:
    """Ignore the progress of a search."""


class Replay:
    """Replays the changes of `keys` up to revision `last`; `timeout` is for each request.

    Values may be cut to their last `VALUE_BYTES`. The marker keys of restores are left out.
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
        self._reached = 0
        """The revision up to which `run` has passed on all changes."""

    def run(
        self, first: int, take: Callable[[list[Event]], None], *, prev_kv: bool = False
    ) -> Plan[None]:
        """Pass the events of each revision from `first` on to `take`; raises Compacted."""
        create = rpc.WatchCreateRequest(
            key=self._keys.key, range_end=self._keys.range_end, prev_kv=prev_kv
        )
        self._reached = first - 1
        while self._reached < self._last:
            create.start_revision = self._reached + 1
            try:
                if (yield from is_behind_etcds_proxy(self._engine, self._keys, self._timeout)):
                    yield from self._run_proxied(create, take)
                else:
                    yield from self._run_directly(create, take)
            except errors.Compacted as error:
                if error.compact_revision <= self._reached or not (
                    yield from self._is_at_restore()
                ):
                    raise
                self._reached = error.compact_revision

    def _is_at_restore(self) -> Plan[bool]:
        """Whether the next revisions count as compacted only because a restore has skipped them.

        Unlike a compaction, a restore leaves the revision before them readable.
        """
        if self._reached < 1:
            return False
        probe = rpc.RangeRequest(key=self._keys.key, revision=self._reached, count_only=True)
        try:
            yield from calls.range_(self._engine, probe, self._timeout)
        except errors.Compacted:
            return False
        return True

    def _run_directly(
        self, create: rpc.WatchCreateRequest, take: Callable[[list[Event]], None]
    ) -> Plan[None]:
        before = self._reached
        with contextlib.closing((yield from self._search(create))) as search:
            while self._reached < self._last:
                events = yield from self._next(search, self._reached - before, self._last - before)
                self._reached = events[-1].revision if events else self._last
                self._pass_on(events, take)

    def _run_proxied(
        self, create: rpc.WatchCreateRequest, take: Callable[[list[Event]], None]
    ) -> Plan[None]:
        search = ProxiedSearch(self._engine, create, self._timeout)
        before = self._reached
        while self._reached < self._last:
            self._progress(self._reached - before, self._last - before)
            events = yield from search.next_batch()
            self._reached = search.reached
            self._pass_on(events, take)

    def _pass_on(self, events: list[Event], take: Callable[[list[Event]], None]) -> None:
        wanted = (event for event in events if not event.key.startswith(RESTORE_MARKER))
        for revision, group in groupby(wanted, lambda event: event.revision):
            if revision <= self._last:
                take(list(group))

    def _search(self, create: rpc.WatchCreateRequest) -> Plan[_Search]:
        """Create the watch that replays past events, with options to suit the server's version."""
        try:
            status = yield from calls.status(self._engine, None, self._timeout)
        # The server's version is unknown, because Status was denied. Only old etcd releases send
        # unreliable progress reports, and those never deny Status, so trust this server's reports.
        except errors.PermissionDenied:
            return _Search(self._engine, create, marked=False, may_be_whole=False)
        is_etcd = status.version != API_VERSION
        may_be_whole = is_etcd and status.db_size_in_use <= WHOLE_BATCH_BYTES
        marked = needs_markers(status.version)
        return _Search(self._engine, create, marked=marked, may_be_whole=may_be_whole)

    def _next(self, search: _Search, done: int, total: int) -> Plan[list[Event]]:
        """Wait for the events of the next whole revisions; none if the watch has caught up."""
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
            if search.reported >= self._last:
                return []
            if clock() - began >= LONGEST_SILENCE_S:
                raise errors.DeadlineExceeded("the server does not tell how far its watch has come")
            if clock() - checked >= CHECK_S:
                probe = rpc.RangeRequest(key=self._keys.key, count_only=True)
                yield from calls.range_(self._engine, probe, self._timeout)
                checked = clock()
                search.note_check()
            search.ask_progress()


class _Search(Watcher):
    """A watch that can be asked whether it has caught up."""

    def __init__(
        self, engine: Engine, request: rpc.WatchCreateRequest, *, marked: bool, may_be_whole: bool
    ) -> None:
        super().__init__(engine, request, None)
        # Give this watch its own stream. If any watch on the client's shared stream waited for a
        # future revision, the server would send no progress reports there, and this watch relies on
        # them.
        self._watches = Watches(engine, engine.watches.signal, marked=request if marked else None)
        self.reported = 0
        """The revision of the last progress report."""
        self._may_be_whole = may_be_whole
        self._silent_checks = 0

    def note_check(self) -> None:
        """Count a check that found no new events; after several, rewatch without fragmenting."""
        self._silent_checks += 1
        if self._may_be_whole and self._silent_checks >= CUTTING_CHECKS:
            self._may_be_whole = self._progress.fragments = False
            self._watches.reopen()

    def ask_progress(self) -> None:
        self._watches.ask_progress()

    def read(self, response: rpc.WatchResponse) -> list[Event]:
        self._silent_checks = 0
        if not (response.events or response.created):
            self.reported = response.header.revision
        # Shorten the values and then copy the message, because protobuf keeps a message's whole
        # memory as long as any part of it lives.
        for event in response.events:
            event.kv.value = event.kv.value[-VALUE_BYTES:]
            if event.HasField("prev_kv"):
                event.prev_kv.value = event.prev_kv.value[-VALUE_BYTES:]
        return super().read(rpc.WatchResponse.FromString(response.SerializeToString()))


def replay_of_prefix(
    engine: Engine, prefix: bytes, timeout: Duration | None, progress: Progress
) -> Plan[Replay]:
    """Return a `Replay` of the changes below a prefix up to the present revision."""
    keys = requests.range_request(prefix, prefix=True, count_only=True)
    last = (yield from calls.range_(engine, keys, timeout)).revision
    return Replay(engine, keys, last, timeout, progress)


def compact_revision(engine: Engine, keys: rpc.RangeRequest, timeout: Duration | None) -> Plan[int]:
    """The revision up to which the changes are compacted; 0 if none is."""
    oldest = rpc.RangeRequest(key=keys.key, revision=1, count_only=True)
    with contextlib.suppress(errors.Compacted):
        yield from calls.range_(engine, oldest, timeout)
        return 0
    # Provoke the refusal of a watch from revision 1: only that error tells the compacted revision.
    try:
        yield from Replay(engine, keys, 1, timeout).run(1, lambda _: None)
    except errors.Compacted as error:
        return error.compact_revision
    return 0
