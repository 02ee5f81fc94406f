"""The hub: sends the events of every revision to the watchers.

A watcher is in one of four states. *Synced* ones get events as they are applied. *Unsynced* ones
need history: `catch_up` reads it for all of them together, a slice at a time. *Future* ones wait
for their start revision. *Ended* ones, whose history is compacted, wait for the client to cancel
them.

As in etcd, a synced watcher gets one response for each revision, and only history joins them: some
clients read only the first event. A response's header has the revision up to which the watcher then
has all its events, so a client may resume from it.

If a session reads too slowly, its watchers become unsynced instead of filling memory, and resume
from the store later. Events are only lost by compaction, and then the client is notified. A watcher
with a revision pin still gets its compacted history; the hub releases the pin when it has.

Everything runs on the loop thread, in bounded steps (`pykvd.common.steps`). While the events of
applied revisions take more steps the hub is `busy`, and nothing further is applied. A watcher gets
no event before its `next`, so one that has all events up to the store's revision can become synced
at any time, without a gap or a repetition.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from typing import Final

from sortedcontainers import SortedDict

from pykvd.common.clocks import perf_counter
from pykvd.common.histogram import DISK_BOUNDS, Histogram
from pykvd.common.steps import (
    ITEM_BYTES,
    SHORTEST_SLICE_S,
    WATCH_SLICE_S,
    Budget,
    Pause,
    Work,
    fitting,
)
from pykvd.store.mvcc.errors import CorruptStoreError
from pykvd.store.mvcc.integrity.page_format import Records
from pykvd.store.mvcc.record import MAIN_SHIFT, keys_of
from pykvd.store.mvcc.store import Events, KeyEvent, Store, StoredEvents
from pykvd.store.watch.cancellations import Cancellations
from pykvd.store.watch.responses import Responses, encode_event, encode_events, responses
from pykvd.store.watch.watcher import Watcher, WatcherGroup, WatcherSet

#: Lagging watchers catch up in slices of history with at most this many records and bytes, plus the
#: rest of the slice's last revision.
CATCH_UP_RECORDS = 1000
CATCH_UP_BYTES = 6 << 20
#: One slice of history serves at most this many lagging watchers, as in etcd.
CATCH_UP_WATCHERS = 512
#: Up to this many groups of lagging watchers each scan a slice of history for their events. With
#: more groups, looking up the groups of each event is faster.
SELECTING_GROUPS = 8
#: The hub runs at most this many steps of sending in one event loop iteration.
ITERATION_STEPS: Final = 8


class Hub:
    """Keeps all watchers of a member, and sends them their live events and their history.

    `header(revision)` returns the framed ResponseHeader, `schedule` runs a step soon, and responses
    above `fragment_bytes` are split for watchers that want fragments. `failed` gets an error that
    has kept events from synced watchers, such as one of reading the store. `note_step` gets the
    seconds, by `stopwatch`, of a loop iteration that ran out of time.
    """

    def __init__(
        self,
        store: Store,
        *,
        header: Callable[[int], bytes],
        schedule: Callable[[Callable[[], None]], object],
        fragment_bytes: int,
        failed: Callable[[Exception], object] | None = None,
        stopwatch: Callable[[], float] = lambda: 0.0,
        note_step: Callable[[float], object] = lambda _: None,
    ) -> None:
        self._store = store
        self._header = header
        self._schedule = schedule
        self._fragment_bytes = fragment_bytes
        self._failed = failed
        self._stopwatch = stopwatch
        self._note_step = note_step
        self._synced = WatcherSet()
        self._unsynced: dict[Watcher, None] = {}
        #: The watchers that wait for a future start revision, in ordered sets by that revision.
        self._future = SortedDict()
        #: The events of the applied revisions that synced watchers have not been sent yet, and the
        #: first of these revisions.
        self._applied: list[Events] = []
        self._first_applied = 0
        self._touched: dict[WatcherGroup, None] = {}
        #: Unfinished work that continues in later loop iterations: `_sending` sends live events,
        #: and `_slice` sends a slice of history, given with its first revision.
        self._sending: Work[None] | None = None
        self._slice: tuple[int, Work[None]] | None = None
        self._pause = Pause()
        self._when_served: list[Callable[[], None]] = []
        self._catching_up = self._stopped = False
        self._newest_next = False
        #: The compaction revision for which all lagging watchers that need compacted history have
        #: been ended; -2 if they must be checked again.
        self._compacted = -2
        #: Called by `flush` after a compaction. `api.v3.watch` assigns this
        #: callback.
        self.on_compaction: Callable[[], None] = lambda: None
        #: Called after a snapshot has replaced the store; assigned like `on_compaction`.
        self.on_resync: Callable[[], None] = lambda: None
        self._announced = store.compact_revision
        #: The number of events sent; an event counts once for each watcher that gets it.
        self.events_sent = 0
        self.cancellations = Cancellations()
        #: Latencies in seconds: of event responses (per response and per event, averaged over those
        #: sent together), of responses to requests, and of progress notifications.
        self.response_seconds = Histogram(DISK_BOUNDS)
        self.event_seconds = Histogram(DISK_BOUNDS)
        self.control_seconds = Histogram(DISK_BOUNDS)
        self.progress_seconds = Histogram(DISK_BOUNDS)

    @property
    def watchers(self) -> int:
        """Watchers of all kinds that are active."""
        waiting = sum(map(len, self._future.values()))
        return len(self._synced) + len(self._unsynced) + waiting

    @property
    def slow_watchers(self) -> int:
        """Watchers that have not got all events."""
        return len(self._unsynced)

    @property
    def pending_events(self) -> int:
        """Events that are encoded and not sent yet."""
        return sum(len(group.pending) for group in self._touched)

    @property
    def busy(self) -> bool:
        """Whether synced watchers lack events after `flush`; later loop iterations send them."""
        return self._sending is not None

    def when_served(self, callback: Callable[[], None]) -> None:
        """Call back once synced watchers have all events: now, unless the hub is `busy`."""
        if self.busy:
            self._when_served.append(callback)
        else:
            callback()

    # The methods below add and remove watchers.

    def add(self, watcher: Watcher) -> None:
        """Start a watcher at its `next` revision; 0 means from the next change on."""
        current = self._store.revision
        watcher.next = watcher.next or current + 1
        if watcher.next > current + 1:
            self._future.setdefault(watcher.next, {})[watcher] = None
        elif watcher.next == current + 1:
            self._sync(watcher)
        else:
            self._lag(watcher)

    def remove(self, watcher: Watcher) -> None:
        """Stop a watcher, whether it is synced, lagging or waiting for a future revision."""
        watcher.active = False
        if watcher.synced:
            watcher.synced = False
            self._synced.remove(watcher)
        elif waiting := self._future.get(watcher.next):
            waiting.pop(watcher, None)
            if not waiting:
                del self._future[watcher.next]
        self._unsynced.pop(watcher, None)
        self.release(watcher)

    def _take_due(self, revision: int) -> list[Watcher]:
        """Take the active watchers that have waited for `revision`, or an earlier one."""
        due: list[Watcher] = []
        while self._future and self._future.peekitem(0)[0] <= revision:
            due += self._future.popitem(0)[1]
        return [each for each in due if each.active]

    def release(self, watcher: Watcher) -> None:
        """Release a watcher's revision pin, if it has one; from now on a compaction may end it."""
        pin, watcher.pin = watcher.pin, None
        if pin is None:
            return
        if pin.revision < self._store.compact_revision:
            # This pin kept compacted records from being removed, and the history that is being sent
            # may need them. So check again which lagging watchers the compaction ends.
            self._compacted = -2
        pin.release()

    def _sync(self, watcher: Watcher) -> None:
        watcher.synced = True
        self._synced.add(watcher)

    def _unsync(self, watcher: Watcher) -> None:
        watcher.synced = False
        self._synced.remove(watcher)
        self._lag(watcher)

    def _lag(self, watcher: Watcher) -> None:
        self._unsynced[watcher] = None
        if watcher.next < self._compacted:
            # The watcher needs compacted history, so have the next catch-up end it.
            self._compacted = -2
        self.wake()

    def wake(self) -> None:
        """Serve lagging watchers soon: call this when a session can take responses again."""
        if self._unsynced and not self._catching_up:
            self._catching_up = True
            self._schedule(self.catch_up)

    def resync(self, seen: int) -> None:
        """After a snapshot replaced the store at revision `seen`, let watchers catch up on it."""
        self._slice = None
        for watcher in self._unsynced:
            self.release(watcher)
        for watcher in list(self._synced):
            watcher.next = max(watcher.next, seen + 1)
            self._unsync(watcher)
        for watcher in self._take_due(self._store.revision):
            self._lag(watcher)
        self.wake()
        self.on_resync()

    # The methods below send live events to synced watchers.

    def notify(self, main: int, events: Events) -> None:
        """Queue the events of one revision; `flush` sends them."""
        if self._future:
            for watcher in self._take_due(main):
                self._sync(watcher)
        if self._synced.groups:
            # Skip a long write if no watcher's range overlaps its keys. Otherwise later writes
            # would wait while each of its events is read and matched.
            span = None if isinstance(events, list) else events.span
            if span and not self._synced.may_match(*span):
                return
            if not self._applied:
                self._first_applied = main
            self._applied.append(events)

    def flush(self) -> None:
        """Send the queued events, or as many as fit a step."""
        if self._applied and self._sending is None:
            # The records of these events still exist and can be pinned, even if a compaction was
            # applied meanwhile: it only removes records in a later event loop iteration.
            needed = self._first_applied - 1
            work = self._send_applied()
            if self._send_step(work):
                self._sending = self._with_pin(needed, work)
                next(self._sending)
                self._schedule(self._send_more)
        if self._announced != self._store.compact_revision:
            self._announced = self._store.compact_revision
            self.on_compaction()

    def _send_step(self, work: Work[None]) -> bool:
        try:
            return self._continues(work, WATCH_SLICE_S)
        except Exception as error:
            if self._failed is None:
                raise
            self._failed(error)
            return False

    def stop(self) -> None:
        """Stop sending queued events: the store is about to be closed."""
        self._stopped = True
        self._sending = self._slice = None
        self._applied.clear()

    def _with_pin(self, revision: int, work: Work[None]) -> Work[None]:
        with self._store.pinning(revision):
            yield
            yield from work

    def _send_more(self) -> None:
        if self._sending and self._send_step(self._sending):
            self._schedule(self._send_more)
            return
        self._sending = None
        callbacks, self._when_served = self._when_served, []
        for callback in callbacks:
            callback()

    def _send_applied(self) -> Work[None]:
        budget = Budget(-(-self._store.step // 2))
        while self._applied:
            applied, self._applied = self._applied, []
            touched = self._touched
            yield from self._collect(self._synced, chain.from_iterable(applied), touched, 0, budget)
            started = perf_counter()
            count = 0
            for group in touched:
                count += len(group.pending)
                yield from self._deliver(group, 0, budget)
            if touched:
                seconds = perf_counter() - started
                self.response_seconds.observe_many(seconds, len(touched))
                self.event_seconds.observe_many(seconds, count)
                touched.clear()

    def _collect(
        self,
        watchers: WatcherSet,
        events: Iterable[KeyEvent],
        touched: dict[WatcherGroup, None],
        previous_from: int,
        budget: Budget,
    ) -> Work[None]:
        """Queue events for each watcher group that wants them; add those groups to `touched`."""
        for event in events:
            main = event.record_id >> MAIN_SHIFT
            plain = with_previous = b""
            groups = watchers.match(event.key)
            for group in groups:
                if group.filters and not group.wants(event.record_id):
                    continue
                if not group.pending:
                    touched[group] = None
                if not group.prev_kv:
                    plain = plain or encode_event(event, self._store, None)
                elif not with_previous:
                    with_previous = encode_event(event, self._store, previous_from)
                group.pending.append(with_previous if group.prev_kv else plain)
                group.revisions.append(main)
            items = 1 + len(groups) // 2
            if plain:
                items += 1
            if with_previous:
                items += 2
            if budget.spend(items, len(event.framed) + 2 * len(with_previous)):
                yield

    def _deliver(self, group: WatcherGroup, last: int, budget: Budget) -> Work[None]:
        """Send a group its pending events: live ones, or history up to the revision `last`."""
        events = group.pending
        revisions = group.revisions
        group.pending = []
        group.revisions = []
        if last or revisions[0] == revisions[-1]:
            return self._deliver_portion(group, events, revisions, last, budget)
        return self._deliver_revisions(group, events, revisions, budget)

    def _deliver_revisions(
        self, group: WatcherGroup, events: list[bytes], revisions: list[int], budget: Budget
    ) -> Work[None]:
        start = 0
        while start < len(events):
            end = _portion_end(events, revisions, start, self._small_bytes(budget), budget)
            yield from self._deliver_portion(
                group, events[start:end], revisions[start:end], 0, budget
            )
            start = end

    def _small_bytes(self, budget: Budget) -> int:
        """Events below this size are encoded in one step, and never need fragments."""
        return min(self._fragment_bytes // 2, 2 * budget.step * ITEM_BYTES)

    def _deliver_portion(
        self,
        group: WatcherGroup,
        events: list[bytes],
        revisions: list[int],
        last: int,
        budget: Budget,
    ) -> Work[None]:
        """Send events to a watcher group: small ones encoded once for all, else per watcher."""
        first = revisions[0]
        newest = revisions[-1]
        shared = None
        if len(events) <= 8 * budget.step and sum(map(len, events)) < self._small_bytes(budget):
            shared = Responses(events, revisions, self._header, last)
            budget.left -= shared.count - 1
        for watcher in list(group.watchers):
            if not watcher.active:
                continue
            if watcher.session.congested:
                self._congested(watcher, first)
            elif shared is None or watcher.next > newest:
                wanted = events[bisect_left(revisions, watcher.next) :]
                header = self._header(last or first)
                yield from self._send(watcher, header, wanted, (first, last), budget)
            else:
                own = shared
                if watcher.next > first:
                    skipped = bisect_left(revisions, watcher.next)
                    own = Responses(events[skipped:], revisions[skipped:], self._header, last)
                    budget.left -= own.count
                # Inline the cache lookup of `frame` and the accounting of work, which saves two
                # function calls for each watcher.
                framed = own.framed.get(watcher.id) or own.frame(watcher.id)
                budget.left -= len(framed) // ITEM_BYTES
                watcher.noted = True
                self.events_sent += own.events
                watcher.session.send_shared(framed, own.count)
                if last:
                    self._advance(watcher, last)
            budget.left -= 1
            if budget.left <= 0 and budget.spend(0):
                yield

    def _congested(self, watcher: Watcher, revision: int) -> None:
        """Treat a watcher whose client reads too slowly as lagging, from `revision` on.

        It then reads its events from the store.
        """
        watcher.next = max(watcher.next, revision)
        if watcher.synced:
            self._unsync(watcher)

    def _send(
        self,
        watcher: Watcher,
        header: bytes,
        events: list[bytes],
        span: tuple[int, int],
        budget: Budget,
    ) -> Work[None]:
        """Send events to a single watcher, in fragments if it has asked for them.

        `span` is (`first`, `last`) of `_deliver_portion`.
        """
        if events:
            limit = self._fragment_bytes if watcher.fragment else 0
            built = yield from responses(header, watcher.id, events, limit, budget)
            if not watcher.active:
                return
            if watcher.session.congested:
                self._congested(watcher, span[0])
                return
            watcher.noted = True
            self.events_sent += len(events)
            # Send all fragments in one step, because clients expect nothing else between the
            # fragments of a response.
            for framed in built:
                watcher.session.send_shared(framed)
            budget.left -= sum(map(len, built)) // ITEM_BYTES
        if span[1]:
            self._advance(watcher, span[1])

    # The methods below send history to lagging watchers.

    def catch_up(self) -> None:
        """Work on a slice of history for lagging watchers; repeats while any can take events."""
        if self._stopped:
            return
        started = self._stopwatch()
        if self._pause.lasts(started):
            self._schedule(self.catch_up)
            return
        self._catching_up = False
        if self._compacted != self._store.compact_revision:
            self._end_compacted()
        if self._slice is None:
            self._slice = self._next_slice()
        if self._slice:
            try:
                if not self._continues(self._slice[1], min(self._pause.slice_s, WATCH_SLICE_S)):
                    self._slice = None
            except CorruptStoreError:
                # The store is corrupt, and the member is about to end its watches, so stop catching
                # up.
                self._slice = None
                return
            if (now := self._stopwatch()) - started > SHORTEST_SLICE_S:
                self._pause.begin(now)
            self.wake()

    def _end_compacted(self) -> None:
        compacted = self._compacted = self._store.compact_revision
        if self._slice and self._slice[0] <= compacted:
            # Abandon the slice of history in progress: the compaction may sweep its events, or
            # their previous values.
            self._slice = None
        for watcher in [w for w in self._unsynced if w.next < compacted and w.pin is None]:
            del self._unsynced[watcher]
            watcher.session.compacted(watcher, self._store.history_start)

    def _next_slice(self) -> tuple[int, Work[None]] | None:
        """Choose the next revisions to send, for the most and the least lagging watchers in turn.

        So watchers that lag only a little never wait for those that lag far behind.
        """
        newest, self._newest_next = self._newest_next, not self._newest_next
        lagging: Iterator[Watcher] = reversed(self._unsynced) if newest else iter(self._unsynced)
        # Use `filter`, because mypyc would evaluate a generator expression to its end.
        reading = filter(lambda watcher: not watcher.session.congested, lagging)
        ready = list(islice(reading, CATCH_UP_WATCHERS))
        if not ready:
            self._newest_next = False
            return None
        nexts = [watcher.next for watcher in ready]
        first = max(nexts) if newest else min(nexts)
        return first, self._send_history(ready, first)

    def _send_history(self, ready: list[Watcher], first: int) -> Work[None]:
        budget = Budget(-(-self._store.step // 2))
        runs, last = yield from self._history(first, budget)
        lookup = WatcherSet()
        served = [each for each in ready if first <= each.next <= last + 1]
        # Previous values (`prev_kv`) can be read only for the events after the compaction, or after
        # a watcher's pinned revision.
        since = self._store.compact_revision
        for watcher in served:
            lookup.add(watcher)
            if watcher.pin is not None:
                since = min(since, watcher.pin.revision)
            if budget.spend(2):
                yield
        for run in runs:
            yield from self._collect_run(lookup, run, since, budget)
        for group in lookup.groups.values():
            if group.pending:
                started = perf_counter()
                count = len(group.pending)
                yield from self._deliver(group, last, budget)
                seconds = perf_counter() - started
                self.response_seconds.observe_many(seconds, len(group.watchers))
                self.event_seconds.observe_many(seconds, count)
                continue
            for watcher in group.watchers:
                self._advance(watcher, last)

    def _collect_run(
        self, watchers: WatcherSet, run: Records, since: int, budget: Budget
    ) -> Work[None]:
        """Add a batch of historical events to the `pending` lists of the groups that want them.

        If there are few groups, each selects its events from the whole batch.
        """
        ids, records = run
        keys = keys_of(records)
        groups = list(watchers.groups.values())
        if len(groups) > SELECTING_GROUPS:
            events = map(KeyEvent, keys, ids, records)
            yield from self._collect(watchers, events, {}, since, budget)
            return
        for prev_kv in {each.prev_kv for each in groups}:
            chosen = {each: each.select(ids, keys) for each in groups if each.prev_kv == prev_kv}
            wanted = sorted(set(chain.from_iterable(chosen.values())))
            some = [ids[at] for at in wanted], [records[at] for at in wanted]
            previous_from = since if prev_kv else None
            encoded = yield from encode_events(
                some, [keys[at] for at in wanted], self._store, previous_from, budget
            )
            by_position = dict(zip(wanted, encoded, strict=True))
            for group, positions in chosen.items():
                group.pending += [by_position[at] for at in positions]
                group.revisions += [ids[at] >> MAIN_SHIFT for at in positions]
        if budget.spend(len(ids) * (1 + len(groups) // 4), sum(map(len, records))):
            yield

    def _history(self, first: int, budget: Budget) -> Work[tuple[Iterable[Records], int]]:
        """Records from revision `first` on, whole revisions, and the last revision covered."""
        store = self._store
        newest = self._store.revision
        runs: list[Records] = []
        # The history for lagging watchers is read without letting the event loop run, so limit it
        # to a few times the keys that a long read handles between pauses.
        left = min(CATCH_UP_RECORDS, 4 * store.step)
        bytes_left = CATCH_UP_BYTES
        stored = StoredEvents(store.backend, first << MAIN_SHIFT, newest, store.step)
        for ids, records in stored.runs():
            runs.append((ids[:left], records[:left]))
            size = sum(map(len, records))
            left, bytes_left = left - len(ids), bytes_left - size
            if left <= 0 or bytes_left <= 0:
                taken = runs[-1][0][-1]
                rest = StoredEvents(store.backend, taken + 1, taken >> MAIN_SHIFT, store.step)
                return chain(runs, rest.runs()), taken >> MAIN_SHIFT
            if budget.spend(len(ids), size):
                yield
        return runs, newest

    def _advance(self, watcher: Watcher, last: int) -> None:
        """Record that a lagging watcher has received the history up to a revision."""
        watcher.next = max(watcher.next, last + 1)
        if watcher.active and watcher.next > self._store.revision:
            del self._unsynced[watcher]
            self._sync(watcher)
        pin = watcher.pin
        if pin is not None:
            is_past_compaction = pin.is_wanted and watcher.next >= self._store.compact_revision
            if watcher.synced or is_past_compaction:
                self.release(watcher)

    def _continues(self, work: Work[None], slice_s: float) -> bool:
        """Advance `work` as far as one event loop iteration allows; return whether more is left."""
        started = self._stopwatch()
        for count, _ in enumerate(work, 1):
            seconds = self._stopwatch() - started
            if seconds > WATCH_SLICE_S:
                self._note_step(seconds)
            if seconds > slice_s or count == ITERATION_STEPS:
                return True
        return False


def _portion_end(
    events: list[bytes], revisions: list[int], start: int, size: int, budget: Budget
) -> int:
    """Return where a portion of events from `start` ends: whole revisions below `size` bytes.

    A portion has at least one revision.
    """
    end = start + fitting(events[start : start + budget.step], size - 1)
    if end < len(events):
        end = bisect_left(revisions, revisions[end], start, end)
    return max(end, bisect_right(revisions, revisions[start], start))
