"""A local copy of a prefix that follows its changes.

After a lost stream it reads the prefix again instead of resuming the watch: the cluster may have
been restored meanwhile, and then the same revisions stand for other changes.
"""

from __future__ import annotations

import contextlib
import inspect
import threading
from collections.abc import Callable, Mapping
from itertools import groupby
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, TypeVar

from pykvd.client import errors
from pykvd.client.core import retry
from pykvd.client.core.misuse import quoted
from pykvd.client.core.steps import Await
from pykvd.client.core.time_slice import TimeSlice
from pykvd.client.core.watching import Watcher
from pykvd.client.inputs import arguments
from pykvd.client.inputs.requests import range_request, watch_request
from pykvd.client.recipes.waiting import commit
from pykvd.client.runtime.endings import call_back
from pykvd.client.runtime.log import logger
from pykvd.client.services import calls
from pykvd.client.services.paging import FIRST_PAGE
from pykvd.client.txn import Draft, get
from pykvd.client.values import RangeResult
from pykvd.common.caller_warnings import warn_caller
from pykvd.common.platforms import after_fork
from pykvd.common.weak import WeakValues

if TYPE_CHECKING:
    from collections.abc import ItemsView, Iterable, Iterator, ValuesView

    from pykvd.client.core.engine import Engine
    from pykvd.client.core.steps import Plan, Signal
    from pykvd.client.transport import CallError
    from pykvd.client.values import Event, KeyValue
    from pykvd.common.clocks import Duration

V = TypeVar("V")

#: Bytes that each key counts against `max_bytes`, in addition to the key and its value.
KEY_OVERHEAD: Final = 200
#: The most keys that one request reads while the mirror loads its prefix.
LARGEST_PAGE: Final = 10_000
#: Seconds between attempts after a failure that will last, such as a missing permission.
REFUSED_PAUSE: Final = 5.0
#: Seconds that a mirror in a forked child waits before it connects, unless the child calls `wait`
#: sooner. A child that becomes a daemon closes all descriptors right after the fork; a socket
#: opened before that would be closed under the mirror, and its number reused for a file.
FORK_PAUSE: Final = 2.0
#: Seconds that a mirror's `wait` gives the watch to reach the wanted revision, before it reads the
#: cluster's revision itself. The interval then doubles, up to a second.
FIRST_PROBE: Final = 0.02

_ABSENT: Final[Any] = object()


class _Undecodable(NamedTuple):
    """Stands for a value that `decode` has refused, if its key had no good value before."""

    reason: str


class Change(NamedTuple):
    """A key of a mirror that has changed; `old` is None for a new key, `new` for a deleted one."""

    key: str
    """The key, without the mirror's prefix."""
    old: Any
    """The decoded value before the change."""
    new: Any
    """The decoded value after the change."""
    deleted: bool
    """Whether the key has left the mirror."""


OnChange = Callable[[list[Change]], object]


class _Unresumed(Watcher):
    """A watch that ends when its stream fails, instead of resuming on a new stream."""

    def gives_up(self, failure: CallError, seconds: float) -> bool:  # noqa: ARG002 - as the base
        return True


class Replica(Generic[V]):
    """A mirror's local copy of the keys under a prefix, and the logic that keeps it up to date.

    One plan writes the copy; any thread may read it.
    """

    def __init__(
        self,
        engine: Engine,
        prefix: arguments.Data,
        decode: Callable[[bytes], V],
        on_change: OnChange | None,
        max_bytes: int,
    ) -> None:
        for name, function in (("decode", decode), ("on_change", on_change or print)):
            if not callable(function) or inspect.iscoroutinefunction(function):
                raise TypeError(f"{name}: expected a plain function, got {function!r}")
        self._engine = engine
        self.prefix = arguments.data("prefix", prefix)
        self._decode = decode
        self.on_change = on_change
        #: A hook that `follow` runs after each full read of the prefix and each batch of changes.
        #: If the hook's plan (see `core.steps`) raises EtcdError, the mirror loads its prefix
        #: again.
        self.after_changes: Callable[[], Plan[None]] | None = None
        #: How often the mirror has read its whole prefix. Each such read shows only the latest
        #: values, so the mirror may have missed values that the keys had before it.
        self.loads = 0
        self._max_bytes = arguments.integer("max_bytes", max_bytes, 1)
        #: The mirrored values by key. A deleted key is first set to `_ABSENT` and then removed, so
        #: that a single `dict.update` shows readers all changes of a revision at once.
        self.data: dict[str, V] = {}
        self.count = 0
        self.revision = 0
        self.failure: errors.EtcdError | None = None
        #: Why the copy cannot be read: the prefix has outgrown `max_bytes`. Empty if it fits.
        self._excess = ""
        self.closed = False
        self._sizes: dict[str, int] = {}
        self._bytes = 0
        self._slice = TimeSlice()
        #: Starts `follow` again in a forked child. The client's `Mirror` assigns it if that is
        #: possible.
        self.restart: Callable[[], object] | None = None
        self._begin()
        _replicas[id(self)] = self

    def _begin(self) -> None:
        self.stale = True
        self._lock = threading.Lock()
        self._watcher: Watcher | None = None
        self._waiters: set[Signal] = set()
        self._closing = self._engine.watches.signal()
        #: In a forked child, setting this event makes the mirror connect at once, instead of
        #: waiting for `FORK_PAUSE` seconds.
        self._needed: Signal | None = None

    def forked(self) -> None:
        """Resume following changes in a forked child, without touching the parent's watch."""
        self._begin()
        self._needed = self._engine.watches.signal()
        if self.restart and not self.closed:
            try:
                self.restart()
            except (errors.ClientClosed, RuntimeError) as error:
                self.failure = errors.EtcdError(f"the mirror cannot follow after a fork: {error}")

    def close(self) -> None:
        """Stop following changes, and wake the callers that wait for a revision."""
        self.closed = self.stale = True
        # The callback refers to this replica, so drop it to break the cycle.
        self.restart = None
        self._closing.set()
        self._end_fork_pause()
        if watcher := self._watcher:
            watcher.close()
        self._wake()

    def _end_fork_pause(self) -> None:
        if self._needed:
            self._needed.set()

    # Following

    def start(self, timeout: Duration | None) -> Plan[None]:
        """Read the prefix for the first time; raises EtcdError."""
        yield from self._load(timeout)
        yield from self._watch(timeout)

    def follow(self) -> Plan[None]:
        """Apply changes until the mirror is closed; reload the prefix after every failure."""
        failures = 0
        try:
            if self._needed:
                with contextlib.suppress(TimeoutError):
                    yield Await(self._needed, self._engine.clock() + FORK_PAUSE)
            while not self.closed:
                try:
                    if self._watcher is None:
                        self._report((yield from self._load(None)))
                        yield from self._after_changes()
                        yield from self._watch(None)
                    yield from self._after_changes()
                    yield from self._apply_events()
                    failures = 0
                except errors.ClientClosed:
                    return
                except errors.EtcdError as error:
                    failures += 1
                    yield from self._recover(error, failures)
        except BaseException as error:
            if not self.closed:
                self.failure = errors.EtcdError(f"the mirror was ended by {type(error).__name__}")
            raise
        finally:
            self.close()

    def _after_changes(self) -> Plan[None]:
        if self.after_changes and not self.closed:
            yield from self.after_changes()

    def _recover(self, error: errors.EtcdError, failures: int) -> Plan[None]:
        if not self.stale or type(error) is not type(self.failure):
            logger().warning("the mirror of %r is out of date: %s", self.prefix, error)
        self.stale = True
        self.failure = error
        watcher, self._watcher = self._watcher, None
        if watcher:
            watcher.close()
        may_pass = isinstance(error, errors.Unavailable | errors.Compacted)
        is_permanent = isinstance(error, errors.PermanentlyUnavailable)
        seconds = retry.pause(failures, 1) if may_pass and not is_permanent else REFUSED_PAUSE
        with contextlib.suppress(TimeoutError):
            yield Await(self._closing, self._engine.clock() + seconds)

    def _load(self, timeout: Duration | None) -> Plan[list[Change]]:
        """Replace the copy with the present state; returns the differences."""
        request = range_request(self.prefix, prefix=True, limit=FIRST_PAGE)
        scan = calls.Scan(self._engine, request, LARGEST_PAGE, timeout)
        data: dict[str, V] = {}
        sizes: dict[str, int] = {}
        total = 0
        while not scan.done:
            for found in (yield from scan.page()):
                if self._slice.is_over():
                    yield from self._slice.give_way()
                name = self._name(found)
                sizes[name] = size = _size(found)
                total = self._within_limit(total + size)
                data[name] = self._value(found)
        before = self.data
        with self._lock:
            self.data = data
            self.count = len(data)
            self.revision = request.revision
            self.loads += 1
            self._sizes = sizes
            self._bytes = total
            self._excess = ""
        self._wake()
        return _differences(before, dict.fromkeys(before, _ABSENT) | data)

    def _watch(self, timeout: Duration | None) -> Plan[None]:
        request = watch_request(self.prefix, prefix=True, start_revision=self.revision + 1)
        self._watcher = watcher = _Unresumed(self._engine, request, None)
        try:
            yield from watcher.start(self._engine.deadline(timeout))
        except BaseException:
            watcher.close()
            raise
        if self.closed:
            watcher.close()
        elif not watcher.over:
            if self.failure:
                logger().info("the mirror of %r is up to date again", self.prefix)
            self.stale = False
            self.failure = None

    def _apply_events(self) -> Plan[None]:
        assert self._watcher
        received = yield from self._slice.fetching(self._watcher.fill())
        for revision, events in groupby(received, _revision_of):
            if self._slice.is_over():
                yield from self._slice.give_way()
            if self.closed:
                return
            self._report(self._apply(revision, list(events)))

    def _apply(self, revision: int, events: list[Event]) -> list[Change]:
        last = {self._name(event.kv): event for event in events}
        sizes = {name: 0 if each.deleted else _size(each.kv) for name, each in last.items()}
        values = {n: _ABSENT if each.deleted else self._value(each.kv) for n, each in last.items()}
        with self._lock:
            if revision <= self.revision:
                # Skip these events: `wait` has already marked the mirror as current beyond their
                # revision, because its read found the same keys (as when a key was created and
                # deleted again).
                return []
            growth = sum(size - self._sizes.get(name, 0) for name, size in sizes.items())
            self._bytes = self._within_limit(self._bytes + growth)
            changes = _differences(self.data, values)
            self.data.update(values)
            for name, value in values.items():
                if value is _ABSENT:
                    del self.data[name]
                self._sizes[name] = sizes[name]
                if not sizes[name]:
                    del self._sizes[name]
            self.count = len(self.data)
            self.revision = revision
        self._wake()
        return changes

    def _name(self, found: KeyValue) -> str:
        return found.key[len(self.prefix) :].decode(errors="surrogateescape")

    def _value(self, found: KeyValue) -> Any:
        try:
            return self._decode(found.value)
        except Exception as error:  # noqa: BLE001 - one bad value must not end the mirror
            # Name only the error's type, since its text may quote a secret value.
            reason = f"`decode` raises {type(error).__name__} for the value of {quoted(found.key)}"
        # Python shows a warning only once, so each further value is logged.
        logger().warning("%s", reason)
        last = self.data.get(self._name(found), _ABSENT)
        if last is _ABSENT or type(last) is _Undecodable:
            warn_caller(f"{reason}; reading that key of the mirror raises", may_raise=False)
            return _Undecodable(reason)
        warn_caller(f"{reason}; the mirror keeps the last good value", may_raise=False)
        return last

    def _within_limit(self, size: int) -> int:
        if size > self._max_bytes:
            self._excess = (
                f"the keys of {self.prefix!r} take more than max_bytes, {self._max_bytes}"
            )
            raise errors.ResourceExhausted(self._excess)
        return size

    def _report(self, changes: list[Change]) -> None:
        if changes and self.on_change and not self.closed:
            try:
                call_back(self.on_change, changes)
            except Exception:  # noqa: BLE001 - the program's fault must not end the mirror
                logger().exception("on_change of the mirror of %r has failed", self.prefix)

    # Reading and waiting

    def readable(self) -> dict[str, V]:
        """Return the copy; raises ResourceExhausted while it is too large to be kept up to date."""
        if self._excess:
            raise errors.ResourceExhausted(self._excess)
        return self.data

    def state(self) -> tuple[int, dict[str, V]]:
        """Return the copy's revision, and all its keys as of exactly that revision."""
        with self._lock:
            return self.revision, self.readable().copy()

    def pick(self, names: Iterable[str]) -> dict[str, V]:
        """Return those of the keys that exist, as of one revision, without copying all others."""
        with self._lock:
            data = self.readable()
            return {name: _decoded(data[name]) for name in names if name in data}

    def wait(self, revision: object, timeout: Duration | None) -> Plan[None]:
        """Wait until the copy has reached `revision`, or for None the cluster's present revision.

        Raises TimeoutError.
        """
        deadline = self._engine.deadline(timeout)
        self._end_fork_pause()
        if revision is None:
            wanted = yield from self._probe(deadline)
        else:
            wanted = arguments.integer("revision", getattr(revision, "revision", revision))
        signal = self._engine.watches.signal()
        pause = FIRST_PROBE
        self._waiters.add(signal)
        try:
            while self.revision < wanted:
                now = self._engine.clock()
                why = f": {self.failure}" if self.failure else ""
                if self.closed:
                    raise errors.ClientClosed(f"the mirror is closed{why}")
                if now >= deadline:
                    raise TimeoutError(f"the mirror is at {self.revision}, not at {wanted}{why}")
                try:
                    yield Await(signal, min(deadline, now + pause))
                    signal.clear()
                except TimeoutError:
                    pause = min(2 * pause, 1.0)
                    try:
                        yield from self._probe(deadline)
                    except errors.PermanentlyUnavailable:
                        raise
                    except errors.Unavailable:
                        pass
        finally:
            self._waiters.discard(signal)

    def _probe(self, deadline: float) -> Plan[int]:
        """Return the cluster's revision; if the prefix is unchanged, mark the copy as current.

        A watch does not report revisions that change only other keys.
        """
        with self._lock:
            known = self.revision
            count = len(self._sizes)
            watcher = self._watcher
        newer = get(self.prefix, prefix=True, keys_only=True, limit=1)
        newer.request_range.min_mod_revision = known + 1
        draft = Draft().then(newer, get(self.prefix, prefix=True, count_only=True))
        done = yield from commit(
            self._engine, draft, self._engine.timeout_until(deadline), guarded=True
        )
        changed, counted = done.responses
        assert isinstance(changed, RangeResult)
        assert isinstance(counted, RangeResult)
        with self._lock:
            is_same = (self.revision, self._watcher, self.stale) == (known, watcher, False)
            if is_same and not changed.kvs and counted.count == count:
                self.revision = max(known, done.revision)
        return done.revision

    def _wake(self) -> None:
        for signal in list(self._waiters):
            signal.set()


def _size(found: KeyValue) -> int:
    return len(found.key) + len(found.value) + KEY_OVERHEAD


def _revision_of(event: Event) -> int:
    return event.revision


def _differences(before: Mapping[str, Any], after: Mapping[str, Any]) -> list[Change]:
    """Return the changes from `before` to `after`, in which deleted keys are `_ABSENT`."""
    pairs = ((name, _good(before.get(name, _ABSENT)), _good(new)) for name, new in after.items())
    return [
        Change(
            name, None if old is _ABSENT else old, None if new is _ABSENT else new, new is _ABSENT
        )
        for name, old, new in pairs
        if _differ(old, new)
    ]


def _good(value: object) -> object:
    return _ABSENT if type(value) is _Undecodable else value


def _decoded(value: V) -> V:
    if isinstance(value, _Undecodable):
        raise ValueError(value.reason)  # noqa: TRY004 - the stored value is wrong, not a type
    return value


def _differ(old: object, new: object) -> bool:
    try:
        return old is not new and (type(old) is not type(new) or bool(old != new))
    except Exception:  # noqa: BLE001 - arrays and data frames have no single answer
        return True


_replicas: WeakValues[int, Replica[Any]] = WeakValues()


def _follow_in_child() -> None:
    # Restart the mirrors' watches soon after the fork, not on first use: the child's first read
    # may come hours later, and would get stale data.
    for replica in _replicas.values():
        replica.forked()


after_fork(_follow_in_child)


class MirrorView(Mapping[str, V]):
    """The read-only view of a mirror; never blocks. Keys are text, without the prefix."""

    def __init__(self, replica: Replica[V]) -> None:
        self._replica = replica

    def __getitem__(self, key: str) -> V:
        value = self._replica.readable()[key]
        if value is _ABSENT:
            raise KeyError(key)
        return _decoded(value)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self._replica.readable().get(key, _ABSENT) is not _ABSENT

    def __iter__(self) -> Iterator[str]:
        return iter(self._present())

    def __len__(self) -> int:
        self._replica.readable()
        return self._replica.count

    def __repr__(self) -> str:
        state = f"{self._replica.count} keys at revision {self.revision}"
        if self.stale:
            state += ", stale"
        return f"<Mirror of {self._replica.prefix!r}, {state}>"

    # Type checkers use the overloads of `Mapping.get` instead.
    if not TYPE_CHECKING:

        def get(self, key, default=None):
            """The value of a key, or `default`."""
            value = self._replica.readable().get(key, _ABSENT)
            return default if value is _ABSENT else _decoded(value)

    def snapshot(self) -> dict[str, V]:
        """A dict of all keys as of one revision."""
        return {name: _decoded(value) for name, value in self._present().items()}

    def _present(self) -> dict[str, V]:
        copy = self._replica.readable().copy()
        return {name: value for name, value in copy.items() if value is not _ABSENT}

    def items(self) -> ItemsView[str, V]:
        """The keys and values as of one revision."""
        return self.snapshot().items()

    def values(self) -> ValuesView[V]:
        """The values as of one revision."""
        return self.snapshot().values()

    @property
    def revision(self) -> int:
        """The revision as of which the copy is complete; lower than before after a rollback."""
        return self._replica.revision

    @property
    def stale(self) -> bool:
        """Whether the mirror is not following changes now; it keeps the last state meanwhile."""
        return self._replica.stale or self._replica.closed

    @property
    def failure(self) -> errors.EtcdError | None:
        """The error that has made the mirror stale; None if it is up to date or was just closed."""
        return self._replica.failure
