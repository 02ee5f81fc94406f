"""Many watches on one stream: however it goes, each sees all of its events once, in order."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.client import errors
from pykvd.client.core import watch_multiplexer
from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.core.steps import Await, Detach, Open, Receive, Step
from pykvd.client.core.watching import Watcher
from pykvd.client.inputs.requests import watch_request
from pykvd.pb import rpc_pb2 as rpc
from tests.harness.models import model_settings
from tests.unit.client.plans import Clock
from tests.unit.client.watch_server import BROKEN, Server, ServerStream

if TYPE_CHECKING:
    import threading
    from collections.abc import Generator

    from pykvd.client.values import Event


class Consumer:
    """A consumer of the events of one watch; each `advance` does one step of the plan."""

    def __init__(self, test: Bench, key: bytes, *, start: int = 0) -> None:
        self._bench = test
        self.watcher = Watcher(test.engine, watch_request(key, start_revision=start), None)
        self.seen: list[int] = []
        self.failure: errors.EtcdError | None = None
        self._plan: Generator[Step, object, list[Event]] | None = None
        self._step: Step | None = None
        self.wants = True
        """Whether it comes back for more."""

    def advance(self) -> bool:
        """Do what can be done; whether that was anything."""
        if self._plan is None:
            if not self.wants or self.watcher.closed or self.failure:
                return False
            self._plan = self.watcher.fill()
            self._resume(None)
            return True
        assert self._step is not None
        answer = self._bench.answer(self._step)
        if answer is None:
            return False
        self._resume(answer)
        return True

    def leave(self) -> None:
        """Go away in the middle of a step, as a cancelled task does."""
        if self._plan is not None:
            self._plan.close()
            self._plan = self._step = None

    def _resume(self, answer: object) -> None:
        plan = self._plan
        assert plan is not None
        try:
            if isinstance(answer, BaseException):
                self._step = plan.throw(answer)
            elif self._step is None:
                self._step = next(plan)
            else:
                self._step = plan.send(None if answer is AWAKE else answer)
        except StopIteration as done:
            self.seen += [event.revision for event in done.value]
            self._plan = self._step = None
        except errors.EtcdError as failure:
            self.failure = failure
            self._plan = self._step = None


AWAKE = object()


class Bench:
    """A client, a server, and consumers that are advanced one step at a time."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.server = Server()
        self.engine = Engine(Pool("ab"), clock=self.clock)
        self.consumers: list[Consumer] = []
        self.refused = 0
        """How many attempts to open a stream fail from now on."""

    def watch(self, key: bytes, *, start: int = 0) -> Consumer:
        consumer = Consumer(self, key, start=start)
        self.consumers.append(consumer)
        return consumer

    def answer(self, step: Step) -> object:
        """What becomes of a step now; None if it still waits."""
        if isinstance(step, Open):
            if self.refused:
                self.refused -= 1
                return BROKEN
            return ServerStream(self.server)
        if isinstance(step, Receive):
            stream = cast("ServerStream", step.stream)
            if stream.over:
                return BROKEN
            if stream.messages and not self.server.silent:
                return stream.messages.popleft()
            if stream.interrupted:
                stream.interrupted = False
                return TimeoutError()
            return None
        if isinstance(step, Detach):  # a probe
            return AWAKE
        assert isinstance(step, Await)
        if cast("threading.Event", step.signal).is_set():
            return AWAKE
        if step.deadline is not None:  # a rest between attempts
            self.clock.now = max(self.clock.now, step.deadline)
            return TimeoutError()
        return None

    def settle(self) -> None:
        """Advance all until none can take a step."""
        while sum(consumer.advance() for consumer in self.consumers):
            pass


KEYS = [b"a", b"b", b"c"]
ACTIONS = st.lists(
    st.one_of(
        st.tuples(st.just("advance"), st.integers(0, 4)),
        st.tuples(st.just("advance"), st.integers(0, 4)),
        st.tuples(st.just("put"), st.sampled_from(KEYS)),
        st.tuples(st.just("break"), st.integers(0, 3)),
        st.tuples(st.just("leave"), st.integers(0, 4)),
        st.tuples(st.just("settle"), st.none()),
        st.tuples(st.just("close"), st.integers(0, 4)),
    ),
    max_size=60,
)


@model_settings(max_examples=300)
@given(ACTIONS, st.booleans())
def test_each_watch_on_a_shared_stream_gets_all_its_events_once_and_in_order(
    actions: list[tuple[str, object]], is_etcds_proxy: bool
) -> None:
    bench = Bench()
    server = bench.server
    server.is_etcds_proxy = is_etcds_proxy
    for key in (*KEYS, *KEYS[:2]):
        bench.watch(key, start=2)
    for action, detail in actions:
        if action == "put":
            server.put(cast("bytes", detail))
        elif action == "break":
            for stream in server.live:
                stream.over = True
            bench.refused = cast("int", detail)
        elif action == "settle":
            bench.settle()
        else:
            consumer = bench.consumers[cast("int", detail)]
            if action == "advance":
                consumer.advance()
            elif action == "leave":
                consumer.leave()
            else:
                consumer.watcher.close()
    bench.settle()
    for consumer, key in zip(bench.consumers, (*KEYS, *KEYS[:2]), strict=True):
        expected = [revision for revision, written in server.history if written == key]
        if consumer.watcher.closed:
            expected = expected[: len(consumer.seen)]
        assert consumer.seen == expected
    open_watches = sum(not consumer.watcher.closed for consumer in bench.consumers)
    assert len(server.live) == min(open_watches, 1)
    assert sum(len(stream.watches) for stream in server.live) == open_watches


def test_all_watches_share_one_stream_that_closes_with_the_last_watch() -> None:
    bench = Bench()
    consumers = [bench.watch(b"%d" % index) for index in range(100)]
    bench.settle()
    assert len(bench.server.streams) == 1
    assert len(bench.server.streams[0].watches) == 100
    for consumer in consumers[1:]:
        consumer.watcher.close()
    bench.settle()
    assert len(bench.server.live[0].watches) == 1
    consumers[0].watcher.close()
    assert not bench.server.live


@pytest.mark.parametrize("is_etcds_proxy", [False, True])
@pytest.mark.parametrize("position", range(4))
def test_a_refused_watch_does_not_end_the_others_on_its_stream(
    position: int, is_etcds_proxy: bool
) -> None:
    bench = Bench()
    bench.server.is_etcds_proxy = is_etcds_proxy
    keys = [*KEYS[:position], b"forbidden", *KEYS[position:]]
    consumers = {key: bench.watch(key) for key in keys}
    bench.settle()
    assert isinstance(consumers[b"forbidden"].failure, errors.PermissionDenied)
    revisions = {key: bench.server.put(key) for key in KEYS}
    bench.settle()
    for key, revision in revisions.items():
        assert (consumers[key].seen, consumers[key].failure) == ([revision], None)
    assert len(bench.server.streams) == 1


def test_a_new_stream_sends_one_watch_create_and_the_rest_only_after_it_is_confirmed() -> None:
    bench = Bench()
    consumers = [bench.watch(b"%d" % index) for index in range(100)]
    bench.server.silent = True
    bench.settle()
    (stream,) = bench.server.streams
    assert len(stream.watches) == 1
    bench.server.silent = False
    consumers[0].advance()
    assert len(stream.watches) == 100


def test_watches_get_their_events_after_reconnecting_from_a_member_to_etcds_proxy() -> None:
    bench = Bench()
    consumers = {key: bench.watch(key) for key in KEYS}
    bench.settle()
    bench.server.is_etcds_proxy = True
    bench.server.live[0].over = True
    bench.settle()
    revisions = {key: [bench.server.put(key)] for key in KEYS}
    bench.settle()
    assert {key: consumer.seen for key, consumer in consumers.items()} == revisions


def test_a_watch_creation_ignored_by_etcds_grpc_proxy_does_not_block_later_watches() -> None:
    bench = Bench()
    bench.server.is_etcds_proxy = True
    busy, ignored, later = bench.watch(b"a"), bench.watch(b"ignored"), bench.watch(b"b", start=2)
    revision = bench.server.put(b"b")
    bench.settle()
    ignored.watcher.close()
    written = []
    for _ in range(20):
        bench.clock.now += watch_multiplexer.OPEN_TIMEOUT / 10
        written.append(bench.server.put(b"a"))
        bench.settle()
    assert (busy.seen, later.seen) == (written, [revision])


class BalancedBench(Bench):
    """One endpoint, which gives calls to three members in turn. The first member hangs."""

    def __init__(self) -> None:
        super().__init__()
        self.engine = Engine(Pool("a"), clock=self.clock)
        self.calls = 0

    def answer(self, step: Step) -> object:
        if isinstance(step, Open):
            self.server.silent = self.calls % 3 == 0
            self.calls += 1
        return super().answer(step)


def test_a_watch_fails_over_from_a_hung_member_although_other_calls_advance_the_round_robin() -> (
    None
):
    bench = BalancedBench()
    consumer = bench.watch(b"a", start=2)
    revision = bench.server.put(b"a")
    bench.settle()
    for second in range(1, 1000):
        if second % watch_multiplexer.OPEN_TIMEOUT in {1, 3}:
            bench.calls += 1  # a renewal, for example
        bench.clock.now += 1
        bench.server.live[0].interrupt()  # the wait for a message times out
        bench.settle()
    assert consumer.seen == [revision]


def test_a_watch_at_a_silent_lone_endpoint_is_retried_every_three_to_five_seconds() -> None:
    """A shorter wait would not do for a slow link, and a longer one uses up the call's timeout."""
    bench = BalancedBench()
    bench.watch(b"a", start=2)
    bench.settle()
    waits = []
    for _ in range(100):
        bench.calls = seconds = 0  # the next stream reaches the hung member again
        while not bench.calls:
            seconds += 1
            bench.clock.now += 1
            bench.server.live[0].interrupt()  # the wait for a message times out
            bench.settle()
        waits.append(seconds)
    assert set(waits) == {3, 4, 5}


def test_a_compacted_start_revision_ends_only_that_watch() -> None:
    bench = Bench()
    bench.server.revision, bench.server.compacted = 100, 90
    good, late = bench.watch(b"a"), bench.watch(b"b", start=10)
    bench.settle()
    assert isinstance(late.failure, errors.Compacted)
    assert late.failure.compact_revision == 90
    revision = bench.server.put(b"a")
    bench.settle()
    assert good.seen == [revision]


def test_a_slow_consumers_watch_is_suspended_and_resumed_without_losing_events() -> None:
    bench = Bench()
    server = bench.server
    fast, slow = bench.watch(b"k"), bench.watch(b"k")
    bench.settle()
    slow.leave()
    slow.wants = False
    server.value = bytes(watch_multiplexer.BACKLOG_BYTES // 8)
    revisions = []
    for _ in range(50):
        revisions.append(server.put(b"k"))
        bench.settle()
    assert fast.seen == revisions
    assert slow.watcher.backlog <= watch_multiplexer.BACKLOG_BYTES + len(server.value) + 100
    assert len(server.live[0].watches) == 1
    slow.wants = True
    bench.settle()
    assert slow.seen == revisions
    assert (len(server.streams), len(server.live[0].watches)) == (1, 2)


def test_a_slow_consumer_behind_a_compaction_gets_its_buffered_events_then_compacted() -> None:
    bench = Bench()
    server = bench.server
    fast, slow = bench.watch(b"k"), bench.watch(b"k")
    bench.settle()
    slow.leave()
    slow.wants = False
    server.value = bytes(watch_multiplexer.BACKLOG_BYTES // 2)
    revisions = []
    for _ in range(9):
        revisions.append(server.put(b"k"))
        bench.settle()
    server.compacted = server.revision
    slow.wants = True
    bench.settle()
    assert slow.seen == revisions[:2]
    assert isinstance(slow.failure, errors.Compacted)
    assert fast.seen == revisions


def test_closing_a_watch_wakes_its_blocked_consumer_and_other_watches_keep_getting_events() -> None:
    bench = Bench()
    leader, other = bench.watch(b"a"), bench.watch(b"b")
    bench.settle()
    bench.server.silent = True
    leader.watcher.close()
    assert leader.advance()
    assert not leader.advance()
    bench.server.silent = False
    revision = bench.server.put(b"b")
    bench.settle()
    assert (leader.seen, other.seen) == ([], [revision])


def test_a_watch_closed_before_its_creation_is_confirmed_is_cancelled_on_the_server() -> None:
    bench = Bench()
    other, hasty = bench.watch(b"a"), bench.watch(b"b")
    bench.settle()
    bench.server.silent = True
    late = bench.watch(b"c")
    late.advance()
    late.watcher.close()
    bench.server.silent = False
    bench.settle()
    assert sorted(bench.server.live[0].watches.values()) == [b"a", b"b"]
    assert (other.failure, hasty.failure) == (None, None)


def test_a_second_concurrent_consumer_of_a_watch_raises() -> None:
    bench = Bench()
    consumer = bench.watch(b"a")
    bench.settle()
    with pytest.raises(RuntimeError, match="another caller waits"):
        next(consumer.watcher.fill())
    revision = bench.server.put(b"a")
    bench.settle()
    assert consumer.seen == [revision]


@pytest.mark.parametrize("text", ["unasked", "garbage"])
def test_a_malformed_response_reopens_the_stream_without_losing_events(text: str) -> None:
    bench = Bench()
    consumer = bench.watch(b"a")
    bench.settle()
    nonsense = rpc.WatchResponse(created=True).SerializeToString()
    bench.server.live[0].messages.append(nonsense if text == "unasked" else b"\xff\xff\xff")
    bench.settle()
    revision = bench.server.put(b"a")
    bench.settle()
    assert consumer.seen == [revision]
    assert len(bench.server.streams) == 2
