"""A watch tells a member that lags from a store that went back, and reads only when in doubt."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pykvd.client import errors
from pykvd.client.core import methods
from pykvd.client.core.engine import Engine
from pykvd.client.core.pool import Pool
from pykvd.client.core.steps import Detach, Open, Send
from pykvd.client.core.watching import ProgramWatcher
from pykvd.client.inputs.requests import watch_request
from pykvd.client.values import Event
from pykvd.pb import rpc_pb2 as rpc
from tests.unit.client.plans import Clock, play
from tests.unit.client.watch_server import BROKEN, Server, ServerStream


class World:
    """A client, and the member of its watches, which lacks the store's last `lag` revisions."""

    def __init__(self):
        self.clock, self.member = Clock(), Server()
        self.engine = Engine(Pool("a"), clock=self.clock)
        self.lag = self.reads = 0
        self.has_quorum = True
        self._background = []

    @property
    def revision(self):
        return self.member.revision + self.lag

    def put(self):
        self.lag += 1
        self.run(self.engine.call(methods.PUT, rpc.PutRequest()))

    def catch_up(self):
        for _ in range(self.lag):
            self.member.put(b"k")
        self.lag = 0

    def restart(self, lost=0):
        for stream in self.member.live:
            stream.over = True
        self.member.revision -= lost
        del self.member.history[self.member.revision - 1 :]

    def watch(self, start=0):
        watcher = ProgramWatcher(self.engine, watch_request("k", start_revision=start), None)
        self.run(watcher.start(self.clock.now + 10))
        return watcher

    def events(self, watcher):
        found = []
        while True:
            try:
                found += [event.revision for event in self.run(watcher.fill(self.clock.now + 3))]
            except TimeoutError:
                return found

    def run(self, plan):
        return play(self._with_background(plan), self._answer, self.clock)

    def _with_background(self, plan):
        result = None
        while True:
            while self._background and self.has_quorum:
                self.run(self._background.pop())
            try:
                step = (plan.throw if isinstance(result, Exception) else plan.send)(result)
            except StopIteration as done:
                return done.value
            try:
                is_detached = isinstance(step, Detach)
                result = self._background.append(step.plan) if is_detached else (yield step)
            except Exception as failure:  # noqa: BLE001 - it is for the plan
                result = failure

    def _answer(self, step):
        if isinstance(step, Send):
            self.reads += step.path == methods.RANGE.path
            return rpc.PutResponse(header={"revision": self.revision}).SerializeToString()
        if isinstance(step, Open):
            return ServerStream(self.member)
        if step.stream.over or step.stream.messages:
            return BROKEN if step.stream.over else step.stream.messages.popleft()
        self.clock.now = step.deadline
        return TimeoutError()


@pytest.fixture
def world():
    """At revision 4, which the member has not reached."""
    world = World()
    for _ in range(3):
        world.put()
    return world


@pytest.mark.parametrize("start", [0, 2, 5, 100])
def test_resuming_a_watch_after_a_normal_restart_needs_no_extra_read(world, start):
    world.catch_up()
    watcher = world.watch(start)
    world.restart()
    assert (world.events(watcher), world.reads) == ([2, 3, 4] if start == 2 else [], 0)


@pytest.mark.parametrize(("has_quorum", "expected"), [(True, [5]), (False, [2, 3, 4, 5])])
def test_a_watch_at_a_lagging_member_does_not_report_a_store_rollback(world, has_quorum, expected):
    world.has_quorum = has_quorum
    watcher = world.watch()
    world.put()
    world.catch_up()
    assert world.events(watcher) == expected


def test_a_watch_raises_store_rolled_back_only_once_the_restarted_cluster_has_a_quorum(world):
    world.catch_up()
    watcher = world.watch()
    world.restart(lost=2)
    world.has_quorum = False
    assert world.events(watcher) == []
    world.has_quorum = True
    with pytest.raises(errors.StoreRolledBack):
        world.events(watcher)


def test_a_watch_raises_store_rolled_back_after_a_read_saw_the_servers_revision_decrease(world):
    world.catch_up()
    watcher = world.watch()
    world.restart(lost=2)
    world.run(world.engine.call(methods.RANGE, rpc.RangeRequest()))
    for _ in range(5):
        world.member.put(b"k")
    with pytest.raises(errors.StoreRolledBack):
        world.events(watcher)


@pytest.mark.parametrize("start", [5, 100])
def test_a_proxy_echoing_a_watchs_start_revision_causes_no_false_rollback_error(
    world, start, monkeypatch
):
    def confirm(stream, response):
        response.header.revision = start
        stream.messages.append(response.SerializeToString())

    world.catch_up()
    with monkeypatch.context() as patch:
        patch.setattr(ServerStream, "say", confirm)
        watcher = world.watch(start)
    world.run(world.engine.call(methods.RANGE, rpc.RangeRequest()))
    world.restart()
    assert world.events(watcher) == []


def test_watch_events_lost_to_an_exception_are_delivered_again(world, monkeypatch):
    watcher = world.watch(2)
    world.catch_up()
    with monkeypatch.context() as patch:
        patch.setattr(Event, "of", lambda _: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            world.events(watcher)
    assert (watcher.revision, world.events(watcher)) == (1, [2, 3, 4])


@given(st.lists(st.sampled_from(["put", "put", "catch_up", "restart", "watch", "resume", 1, 3])))
def test_only_watches_opened_before_the_store_lost_revisions_raise_store_rolled_back(actions):
    world, expected = World(), {}
    for action in actions:
        if action in {"watch", "resume"}:
            start = world.revision + 1
            expected[world.watch(start if action == "resume" else 0)] = start
        elif isinstance(action, str):
            getattr(world, action)()
        elif world.member.revision > action:
            world.restart(lost=action)
            while expected:
                with pytest.raises(errors.StoreRolledBack):
                    world.events(expected.popitem()[0])
        for watcher, start in expected.items():
            due = list(range(start, world.member.revision + 1))
            assert world.events(watcher) == due
            expected[watcher] += len(due)
